#include "paceline/parameter_server/coordinator/compression_choice.h"

#include <algorithm>

#include "paceline/base/text.h"
#include "paceline/compression/compressor.h"
#include "paceline/core/alerts.h"

namespace paceline::parameter_server {

protocol::Quantization CompressionChoice::choose(Time now, const PushId& push,
                                                 const GradientCode* code, bool is_epoch_end) {
  const WorkerId worker = push.worker;
  if (!options_.compression && !is_asynchronous_) return {};
  const bool has_exact_push = code != nullptr && !code->takes_lossy_pushes();
  const CompressionSpec spec =
      options_.compression ? requested(has_exact_push) : CompressionSpec{for_link(now, push)};
  if (!is_quantized(spec.type)) return {};
  core::add_reason(
      stats_.pushes.differences,
      {"quantization", cat("the run has quantized ", has_exact_push ? "" : "pushes and ",
                           "pulls to ", compression::to_string(spec))});
  // The main script may save its model after any step. After an epoch, all scripts may validate it,
  // and must come to the same decisions.
  const bool is_script = options_.stream_unit == StreamUnit::Batches;
  protocol::Quantization choice{
      .compression = spec,
      .is_synchronous = !is_asynchronous_,
      .has_exact_push = has_exact_push,
      .needs_exact = is_script && (is_epoch_end || worker == machines_.main())};
  if (skips_local_links()) choice.local_servers = machines_.of(worker)->servers;
  return choice;
}

void CompressionChoice::exchanged(const PushId& push, double seconds) {
  if (const auto found = trials_.find(push.worker); found != trials_.end())
    found->second.exchanged(push.step, seconds);
}

// Within a host, compression only costs time and precision. But the workers of a synchronous step
// share one view of the weights, and a run on one host compresses to show what that does.
bool CompressionChoice::skips_local_links() const {
  return is_asynchronous_ && machines_.has_other_hosts();
}

CompressionSpec CompressionChoice::requested(bool has_exact_push) {
  const CompressionSpec spec{*options_.compression, options_.compression_rank};
  stats_.bytes.compression = spec.type;
  std::string& reason = stats_.bytes.compression_reason;
  if (!reason.empty()) return spec;
  const bool is_lossy = is_quantized(spec.type);
  const bool is_only_pulls = is_lossy && has_exact_push;
  reason = cat(is_only_pulls ? "" : "pushes and ", "pulls use ", compression::to_string(spec),
               is_asynchronous_ ? "" : " on all links", ", as sync.compression asks");
  if (is_lossy) reason += ". That is lossy, so the result differs from float32";
  if (is_only_pulls) {
    reason += cat(". Pushes stay exact, because ", options_.code,
                  " cannot decode lossy pushes. --code frc:s=S can");
  }
  return spec;
}

Compression CompressionChoice::for_link(Time now, const PushId& push) {
  constexpr double kMaxShare = 0.05;     // Part of a step that float32 transfers may take.
  constexpr double kMinSeconds = 0.005;  // Shorter transfers vanish in a step's other overheads.
  constexpr double kFastLink = 2e9;      // Bytes per second at which quantizing saves no time.
  const WorkerId worker = push.worker;
  const std::optional<core::LinkStats>& link = stats_.workers[worker.value].link;
  if (!link) return Compression::Float32;
  const auto dense_bytes = static_cast<double>(
      sizeof(float) * (stats_.model.parameter_count - stats_.model.table_floats));
  const double seconds = transfers_per_step() * dense_bytes / link->bytes_per_second;
  const double tolerated = std::max(kMinSeconds, kMaxShare * step_seconds(worker));
  LinkTrial::State state = LinkTrial::State::Float32;
  if (link->bytes_per_second <= kFastLink && seconds >= tolerated)
    state = trials_[worker].release(now, push.step, {seconds, tolerated, 2 * link->round_trip});
  if (state == LinkTrial::State::Float32) note_fast_link(worker);
  if (state != LinkTrial::State::Quantized) return Compression::Float32;
  note_slow_link(worker, seconds);
  return compression::kDefaultQuantization;
}

void CompressionChoice::note_fast_link(WorkerId worker) {
  core::ByteCounts& bytes = stats_.bytes;
  const bool is_news = slow_links_.erase(worker) > 0 || bytes.compression_reason.empty();
  if (is_news && slow_links_.empty()) {
    bytes.compression = Compression::Float32;
    bytes.compression_reason = "pushes and pulls use float32, because the links are fast enough";
  }
}

void CompressionChoice::note_slow_link(WorkerId worker, double seconds) {
  core::ByteCounts& bytes = stats_.bytes;
  if (slow_links_.empty()) {
    const std::uint32_t main = machines_.main().value;
    const bool has_remote_main_script = options_.stream_unit == StreamUnit::Batches &&
                                        main < stats_.workers.size() && stats_.workers[main].link;
    bytes.compression = compression::kDefaultQuantization;
    bytes.compression_reason =
        cat("pushes and pulls use ", compression::to_string(bytes.compression), " on slow links",
            has_remote_main_script ? ", except for the main script's pulls" : "",
            ": float32 would cost ", name_of(stats_, worker), " ", fixed(1000 * seconds, 0),
            " ms per step, on a link with ", to_string(*stats_.workers[worker.value].link),
            ". --set sync.compression=float32 turns that off");
  }
  slow_links_.insert(worker);
}

// The fastest step only gets shorter, so the choice does not go back and forth. A guess bounds the
// first steps, which may include a long warm-up.
double CompressionChoice::step_seconds(WorkerId worker) {
  constexpr Duration kGuess = std::chrono::seconds(1);
  constexpr std::uint64_t kWarmUpSteps = 3;
  const core::WorkerStats& measured = stats_.workers[worker.value];
  if (measured.compute == Duration::zero()) return to_seconds(kGuess);
  Duration& fastest = fastest_step_.try_emplace(worker, measured.compute).first->second;
  fastest = std::min(fastest, measured.compute);
  return to_seconds(measured.steps < kWarmUpSteps ? std::min(fastest, kGuess) : fastest);
}

// A worker waits for its push and its pull. Many workers also queue on the servers' links.
double CompressionChoice::transfers_per_step() const {
  double remote_workers = 0;
  double server_hosts = 0;
  for (const core::Machine& machine : machines_.all()) {
    if (!machine.servers.empty()) {
      ++server_hosts;
    } else if (machine.is_present) {
      remote_workers += machine.workers;
    }
  }
  return std::max(2.0, remote_workers / server_hosts);
}

}  // namespace paceline::parameter_server
