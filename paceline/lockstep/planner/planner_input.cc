#include "paceline/lockstep/planner/planner_input.h"

#include <algorithm>
#include <numeric>
#include <utility>

#include "paceline/base/median.h"
#include "paceline/lockstep/planner/spread.h"

namespace paceline::lockstep {
namespace {

// Lowest ratio of an exchange's real time to the time that its links suggest. It is also the first
// guess for a collective. A probe is encrypted, so it says little about NCCL or Gloo, and an
// optimistic guess lets the run try them.
constexpr double kMinCorrection = 0.1;

void remember(std::vector<double>& recent, double ratio) {
  if (recent.size() == 9) recent.erase(recent.begin());
  recent.push_back(ratio);
}

double median_or(const std::vector<double>& recent, double guess) {
  return recent.size() < 3 ? guess : lower_median(recent);
}

}  // namespace

sync::Batching batching_of(const protocol::Enroll& script, const protocol::PartRule& rule) {
  const std::uint64_t min_part =
      std::min(std::max(script.min_part, rule.min_part), script.global_batch);
  const bool keeps_micro_batches =
      min_part == script.grain && script.global_batch % script.grain == 0;
  std::uint64_t multiple =
      script.global_batch % rule.multiple == 0 ? rule.multiple : script.global_batch;
  if (keeps_micro_batches) multiple = std::lcm(multiple, script.grain);
  return {script.global_batch, (min_part + multiple - 1) / multiple * multiple, script.grain,
          multiple, script.checked_batch > 1};
}

// `seconds` is the wait of the worker that came last. If that is a slow local worker, the remote
// messages have arrived before it, and the wait says nothing about their links. So a short merge
// lowers the correction only a little.
void Corrections::observe(const PlannerInput& input, std::span<const Candidate> workers,
                          protocol::Mode mode, Encoding encoding, double seconds) {
  const bool is_remote = std::ranges::any_of(workers, &Candidate::is_remote);
  const double expected = exchange_seconds(input, workers, encoding);
  double ratio = seconds / expected;
  const bool is_short = ratio < 0.4 && compression::is_lossy(encoding.compression);
  short_exchanges_ = is_short ? short_exchanges_ + 1 : 0;
  if (!merges(mode)) {
    remember(gradients_[is_remote], is_remote ? std::max(ratio, kMinCorrection) : ratio);
  } else if (is_remote) {
    merges_ = std::max(0.7, merges_ * (1 + 0.2 * std::clamp(ratio / merges_ - 1, -0.1, 3.0)));
  }
  const double usual = merges(mode) ? merges_ : gradient_ratio(is_remote);
  slowdown_ = is_remote && usual > kFarSlower && seconds > kNoiseSeconds ? usual : 1;
}

void Corrections::observe_collective(const PlannerInput& input, std::span<const Candidate> workers,
                                     double seconds) {
  remember(collectives_,
           seconds / exchange_seconds(input, workers, input.gradient_encoding(workers)));
}

double Corrections::gradient_ratio(bool is_remote) const {
  return median_or(gradients_[is_remote], 1);
}

double Corrections::gradient_seconds(const PlannerInput& input, std::span<const Candidate> workers,
                                     double backward) const {
  if (input.backend(workers).empty()) return own_link_seconds(input, workers, backward);
  return median_or(collectives_, kMinCorrection) *
         exchange_seconds(input, workers, input.gradient_encoding(workers));
}

double Corrections::own_link_seconds(const PlannerInput& input, std::span<const Candidate> workers,
                                     double backward) const {
  const double expected = exchange_seconds(input, workers, input.gradient_encoding(workers));
  // Within one host, the exchange uses the cores that train, so it cannot overlap the backward
  // pass.
  if (std::ranges::none_of(workers, &Candidate::is_remote)) return gradient_ratio(false) * expected;
  const double last_bucket = std::max(input.first_share, kBucketBytes / input.float32_bytes);
  const double hidden =
      std::min(backward / expected, 1 - std::clamp(last_bucket, kMinCorrection, 1.0));
  return median_or(gradients_[1], 1 - hidden) * expected;
}

double Corrections::merge_seconds(const PlannerInput& input, std::span<const Candidate> workers,
                                  Encoding encoding) const {
  const double expected = exchange_seconds(input, workers, encoding);
  if (std::ranges::none_of(workers, &Candidate::is_remote)) return expected;
  return (slowdown_ > 1 ? slowdown_ : merges_) * expected;
}

std::string PlannerInput::backend(std::span<const Candidate> workers) const {
  std::vector<WorkerId> members;
  for (const Candidate& worker : workers) members.push_back(worker.id);
  return backends.of(members);
}

// Small parts say little about a whole batch. So the worker with the largest parts gives the time
// of a whole batch, and the others are compared with it on parts that they have really had.
std::optional<double> seconds_alone(const PlannerInput& input,
                                    std::span<const Candidate> candidates) {
  const auto reference = std::ranges::max_element(candidates, {}, [](const Candidate& worker) {
    return std::pair(worker.time.has_value(), worker.largest_part);
  });
  if (reference == candidates.end() || !reference->time) return std::nullopt;
  double ratio = 1;
  for (const Candidate& worker : candidates) {
    const std::uint64_t part = worker.largest_part > 0 ? worker.largest_part : input.batch.samples;
    if (worker.time) ratio = std::min(ratio, worker.time->of(part) / reference->time->of(part));
  }
  return ratio * reference->time->of(input.batch.samples);
}

// Large buffers are mostly constant, so a merge sends little of them.
double PlannerInput::bytes(Encoding encoding) const {
  constexpr double kRoundBytes = 400;  // The other messages of a round, with their headers.
  const double trained = float32_bytes - lossless_bytes;
  if (encoding.compression == Compression::Sparse)
    return trained * encoding.bits / 32 + kRoundBytes + std::min(lossless_bytes, trained / 320);
  return (encoding.compression == Compression::BFloat16 ? trained / 2 : trained) + lossless_bytes;
}

Encoding PlannerInput::lossless() const {
  const bool is_short = has_bfloat16_weights && user.compression != Compression::Float32;
  return {is_short ? Compression::BFloat16 : Compression::Float32};
}

// A gradient that was computed in bfloat16 has hardly more bits than that. Within one host,
// rounding would save next to nothing. A collective would also add in 16 bits.
Encoding PlannerInput::gradient_encoding(std::span<const Candidate> workers) const {
  const bool may_round =
      computes_in_bfloat16 && !user.is_exact && user.compression != Compression::Float32;
  const bool rounds =
      may_round && std::ranges::any_of(workers, &Candidate::is_remote) && backend(workers).empty();
  return rounds ? Encoding{Compression::BFloat16} : lossless();
}

// Without aggregators all bytes pass the coordinator's link, up and down at the same time. Those of
// its own host's workers do not.
double exchange_seconds(const PlannerInput& input, std::span<const Candidate> workers,
                        Encoding encoding) {
  if (const auto found = spread(input, workers, encoding)) return found->seconds;
  const bool has_network = std::ranges::any_of(workers, &Candidate::is_remote);
  Link all{0, 0};
  for (const Candidate& worker : workers) {
    all.round_trip = std::max(all.round_trip, worker.link.round_trip);
    if (worker.is_remote || !has_network) all.seconds_per_byte += worker.link.seconds_per_byte;
  }
  return all.seconds(input.bytes(encoding) * (1 + 1 / input.buckets));
}

}  // namespace paceline::lockstep
