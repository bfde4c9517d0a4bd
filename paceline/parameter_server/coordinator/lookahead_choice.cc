#include "paceline/parameter_server/coordinator/lookahead_choice.h"

#include <algorithm>
#include <cmath>

#include "paceline/optim/prediction.h"

namespace paceline::parameter_server {
namespace {

// A pull changes the rows of a table in place, so a worker has no older copy to predict from. The
// prediction also assumes the servers' corrections for stale gradients.
bool has_predictable_updates(const LookaheadChoice::Parts& parts) {
  return !has_tables(parts.roster.tensors()) &&
         parts.options.momentum_scale == optim::MomentumScale::Backdated &&
         parts.options.lr_scale != optim::LrScale::PerUpdate &&
         std::ranges::all_of(parts.roster.optimizer_configs(), optim::is_predictable);
}

// Returns the share of a distant worker's exchange that computing ahead would save. A prediction
// makes an update, and its rebase and its mean take as long again.
double saved_share(double exchange, Duration update) {
  return exchange > 0 ? 1 - 2 * to_seconds(update) / exchange : 1;
}

}  // namespace

LookaheadChoice::LookaheadChoice(const Parts& parts)
    : parts_(parts), is_predictable_(has_predictable_updates(parts)) {}

// On the servers' host, a worker is idle only while its push queues behind those of others. The
// rest of its exchange is work, and a prediction would only add to that.
std::uint64_t LookaheadChoice::passes_per_push(WorkerId worker) const {
  // Of a pass. Computing ahead doubles the staleness, which costs more than a shorter wait does.
  constexpr double kNoticeableWait = 1.0 / 3;
  constexpr double kJitter = 1.15;
  constexpr double kDistant = 0.01;  // Seconds of a round trip.
  const bool is_main = parts_.options.stream_unit == StreamUnit::Batches &&
                       worker == parts_.roster.machines().main();
  if (!is_predictable_ || is_main || parts_.roster.is_short_of_memory(worker) ||
      !parts_.strategy.policy().allows_lookahead(worker))
    return 0;
  if (!parts_.roster.is_remote(worker) && !parts_.queue.is_overloaded()) return 0;
  const double wait = parts_.costs.passes_per_exchange(worker);
  if (wait == 0) {  // The worker has not pushed yet.
    const std::optional<core::LinkStats>& link = parts_.stats.workers[worker.value].link;
    return link && link->round_trip > kDistant ? 2 : 0;
  }
  const double exchange = parts_.stats.workers[worker.value].cost.exchange;
  const double saved =
      parts_.queue.is_overloaded() ? 1 : saved_share(exchange, parts_.queue.update_time());
  if (saved * wait < kNoticeableWait) return 0;
  return static_cast<std::uint64_t>(std::min(std::ceil(kJitter * wait), double{kMaxPassesPerPush}));
}

// A script's batch bounds the missing samples. For a C++ model, the run's batch is a superstep.
protocol::Lookahead LookaheadChoice::terms(WorkerId worker, const Batch& next) const {
  constexpr std::uint64_t kMaxBatches = 4;
  const std::uint64_t batch = parts_.assignment.step_size();
  const bool is_script = parts_.options.stream_unit == StreamUnit::Batches;
  const std::uint64_t planned = std::max(next.planned, batch);
  std::vector<WorkerId> workers = parts_.roster.ready_workers();
  if (std::ranges::count(workers, worker) == 0) workers.push_back(worker);
  return {.max_missing = is_script ? batch : std::min(planned, kMaxBatches * batch),
          .step_size = static_cast<double>(planned) / parts_.assignment.steps_in(planned),
          .lr = parts_.stats.lr * parts_.rule.damping(),
          .behind = parts_.rule.mean_staleness(),
          .speed_share = shares_of(parts_.costs.paces_of(workers)).at(worker),
          .optimizers = parts_.roster.optimizer_configs()};
}

}  // namespace paceline::parameter_server
