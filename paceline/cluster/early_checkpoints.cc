#include "paceline/cluster/early_checkpoints.h"

#include <algorithm>
#include <chrono>

#include "paceline/cluster/hosts.h"
#include "paceline/core/batch_split.h"

namespace paceline::cluster {
namespace {

// Ten times what a parameter and Adam's two moments need at 200 MB/s.
constexpr Duration kWaitForAParameter = std::chrono::nanoseconds(600);
// Scripts end at about the same time, and the final model follows. That needs no checkpoint.
constexpr Duration kMinWait = std::chrono::seconds(1);

bool has_model(const ClusterMap& map, const Host& host, const core::RunStats& stats) {
  if (host.presence != Presence::Active ||
      (!host.is_trusted && map.engine != core::Engine::Lockstep))
    return false;
  if (map.engine == core::Engine::ParameterServer && holds_a_shard(map, host.id)) return true;
  const std::size_t end =
      std::min<std::size_t>(host.first_worker + host.offer.workers, stats.workers.size());
  for (std::size_t rank = host.first_worker; rank < end; ++rank) {
    const core::WorkerStats::State state = stats.workers[rank].state;
    if (state != core::WorkerStats::State::Out && state != core::WorkerStats::State::Idle)
      return true;
  }
  return false;
}

}  // namespace

void EarlyCheckpoints::advance(const ClusterMap& map, const core::RunStats* stats) {
  if (parts_.options.checkpoint_every == Duration{} || map.stopping) return;
  if (stats == nullptr || stats->phase != core::Phase::Training) return unsaved_.reset();
  Turn& turn = parts_.turn;
  if (!unsaved_ || unsaved_->written != stats->checkpoints.written) {
    const bool is_first = !unsaved_;
    unsaved_ = {.since = turn.now, .written = stats->checkpoints.written, .is_exposed = is_first};
  }
  const auto holds = [&](const Host& host) { return has_model(map, host, *stats); };
  if (std::ranges::count_if(map.hosts, holds) > 1) {
    shared_at_ = turn.now;
  } else if (shared_at_ && turn.has_come(*shared_at_ + kMinWait)) {
    shared_at_.reset();
    unsaved_->is_exposed = true;
  }
  const bool has_had_others = map.next_host > kFirstHost + 1;
  if (!has_had_others || !unsaved_->is_exposed || unsaved_->has_asked) return;
  const Duration wait =
      kWaitForAParameter * static_cast<std::int64_t>(stats->model.parameter_count);
  if (!turn.has_come(unsaved_->since + std::max(kMinWait, wait))) return;
  const std::uint64_t positions = core::BatchSplit::of(stats->start).positions;
  if (stats->samples.applied <= stats->checkpoints.newest.weights / positions) return;
  unsaved_->has_asked = true;
  parts_.children.tell(kCoordinator, core::SaveNow{});
}

}  // namespace paceline::cluster
