#include "paceline/core/ps/coordinator/calibration.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/ps/coordinator/tuner.h"
#include "paceline/core/ps/sample_stream.h"

namespace paceline::core::ps {
namespace {

constexpr Duration kRepeatIfWithin = std::chrono::seconds(5);

}  // namespace

LocalStepChoice choose_local_steps(const Timings& timings, std::uint64_t limit,
                                   bool has_open_rounds, const CoordinatorOptions& options) {
  // An open round lasts as long as the average step says. Otherwise the slowest worker makes all
  // its steps.
  const double step = timings.rate == 0 ? 1
                      : has_open_rounds ? timings.workers / timings.rate
                                        : timings.slowest;
  const double exchange = timings.exchange;
  LocalStepChoice choice{.reason =
                             cat("a step takes ", fixed(1e3 * step, 1), " ms, a push and a fetch ",
                                 fixed(1e3 * exchange, 1), " ms")};
  if (exchange / (exchange + step) <= kMaxWaitShare) return choice;
  // In the background an exchange may last until the worker needs the merged model. That is a whole
  // open round, or half of a counted one.
  const double hiding = options.background ? (has_open_rounds ? 1.1 : 2.2) * exchange / step
                                           : exchange * (1 - kMaxWaitShare) / kMaxWaitShare / step;
  const double needed = std::max(std::ceil(hiding), 2.0);
  choice.is_limited = needed > static_cast<double>(limit);
  choice.local_steps =
      choice.is_limited ? std::max<std::uint64_t>(limit, 1) : static_cast<std::uint64_t>(needed);
  if (choice.is_limited) {
    choice.reason += cat("; the network is the limit: ", fixed(needed, 0),
                         " local steps would hide it, but then the run would have fewer than ",
                         kMinMerges, " merges. ", advice_for_slow_network(options.compression));
  }
  return choice;
}

void Calibration::begin(RunState& state) {
  state_ = &state;
  release_all();
}

void Calibration::release_all() {
  since_ = out_.now();
  protocol::Decide decide = drop_all();
  const std::uint64_t superstep = strategy_.superstep_size(roster_);
  for (WorkerId id{0}; id.value < roster_.slots(); ++id.value) {
    if (!roster_.is_ready(id)) continue;
    const auto batch = state_->ledger.lease(id, options_.batch_size_of(id), superstep, false);
    if (!batch) break;  // The workers before this one are enough.
    const WorkerRounds& worker = state_->workers[id];
    const protocol::Lease lease{roster_.incarnation(id),
                                {.step = worker.next_step, .batch = batch->count},
                                {worker.samples.first(), {{batch->begin, batch->count}}}};
    probes_.emplace(id, Probe{lease, *batch, ServerSet(options_.servers)});
    decide.recipients.push_back({worker_node(id), lease.incarnation, lease.round.step});
  }
  publish(std::move(decide));
  for (const auto& [id, probe] : probes_) out_.send(worker_node(id), probe.lease);
}

protocol::Decide Calibration::drop_all() {
  protocol::Decide decide;
  for (const auto& [id, probe] : std::exchange(probes_, {})) {
    state_->ledger.give_back(probe.batch);
    decide.drop.push_back({id, probe.lease.incarnation, probe.lease.round.step});
    out_.send(worker_node(id), protocol::Dropped{decide.drop.back()});
    if (probe.has_left) continue;
    state_->workers[id] = {
        .next_step = probe.lease.round.step + 1,
        .samples = LeasedSamples(protocol::SampleStream{end_of(probe.lease.samples)})};
  }
  state_->ledger.begin_superstep();
  return decide;
}

void Calibration::publish(protocol::Decide decide) {
  if (decide.drop.empty() && decide.recipients.empty()) return;
  log_.publish(std::move(decide), out_);
}

Calibration::Probe* Calibration::probe_of(WorkerId worker) {
  const auto found = probes_.find(worker);
  return found == probes_.end() || found->second.has_left ? nullptr : &found->second;
}

void Calibration::take(std::uint32_t server, const protocol::Held& held) {
  Probe* const probe = probe_of(held.push.worker);
  if (probe == nullptr || probe->took) return;
  if (held.push != PushId{held.push.worker, probe->lease.incarnation, probe->lease.round.step})
    return;
  probe->holders.insert(server);
  if (probe->holders.has_all()) probe->took = out_.now() - since_;
}

void Calibration::take(WorkerId worker, const protocol::Ask& ask) {
  const Probe* const probe = probe_of(worker);
  if (probe != nullptr && probe->lease.round.step == ask.step)
    out_.send(worker_node(worker), probe->lease);
}

void Calibration::stepped(WorkerId worker, Duration took) {
  if (Probe* const probe = probe_of(worker)) probe->computed = took;
}

void Calibration::left(WorkerId worker) {
  if (Probe* const probe = probe_of(worker)) probe->has_left = true;
}

std::optional<Timings> Calibration::advance() {
  const Duration waited = out_.now() - since_;
  Timings timings{.workers = roster_.ready_count()};
  for (const auto& [id, probe] : probes_) {
    if (probe.has_left) continue;
    const bool has_computed = probe.computed > Duration{};
    if (waited < options_.timeouts.start && !(has_computed && probe.took)) return std::nullopt;
    if (!has_computed) continue;
    const double seconds = std::max(to_seconds(probe.computed), 1e-6);
    timings.rate += 1 / seconds;
    timings.slowest = std::max(timings.slowest, seconds);
    timings.exchange =
        std::max(timings.exchange, to_seconds(probe.took.value_or(waited)) - seconds);
  }
  if (timings.rate > 0 && !std::exchange(is_warm_, true) && waited < kRepeatIfWithin) {
    release_all();
    return std::nullopt;
  }
  publish(drop_all());
  state_ = nullptr;
  if (timings.workers == 0) return std::nullopt;
  return timings;
}

}  // namespace paceline::core::ps
