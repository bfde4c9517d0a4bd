#include "paceline/cluster/coordinator_keeper.h"

#include <algorithm>
#include <chrono>
#include <utility>

#include "paceline/core/failures.h"

namespace paceline::cluster {
namespace {

constexpr std::size_t kMaxLosses = 100;

bool rolls_back(const ClusterMap& map) {
  return map.engine == core::Engine::ParameterServer && map.generation > 0 &&
         map.stage != Stage::Training;
}

}  // namespace

core::RunHistory history_of(const CoordinatorStart& start, std::uint64_t generation,
                            std::shared_ptr<const core::Checkpoint> resume,
                            std::optional<core::RunStats> before) {
  for (core::Failure loss : before ? start.losses : std::vector<core::Failure>{}) {
    loss.at = start.has_trained ? loss.at - before->started : Time{};
    core::add_failure(*before, std::move(loss));
  }
  return {.resume = std::move(resume),
          .term = start.term,
          .before = std::move(before),
          .generation = generation,
          .reached = start.reached,
          .restores = start.rolls_back && start.has_trained};
}

void CoordinatorKeeper::replace(const ClusterMap& map, Time not_before) {
  parts_.children.dismiss(kCoordinator);
  wanted_ = map.coordinator;
  not_before_ = not_before;
}

void CoordinatorKeeper::add_loss(const core::Failure& loss) {
  if (losses_.size() < kMaxLosses) losses_.push_back(loss);
}

bool CoordinatorKeeper::match(const ClusterMap& map, Time lease, bool is_current) {
  const bool starts = may_start(map, is_current);
  if (starts) start(map, lease);
  if (const Child* const child = parts_.children.living(kCoordinator)) {
    inform(map, lease);
    end_if_frozen(*child);
  }
  return starts;
}

bool CoordinatorKeeper::may_start(const ClusterMap& map, bool is_current) {
  if (wanted_ != map.coordinator || map.leader != parts_.self) return false;
  // The map must list all checkpoints before a coordinator chooses among them. A host that does not
  // report becomes lost.
  const auto is_unknown = [&](const Host& host) {
    return host.presence == Presence::Active && host.is_trusted && !reports_.of(host.id);
  };
  if (map.stage == Stage::Restoring && (!is_current || std::ranges::any_of(map.hosts, is_unknown)))
    return false;
  return parts_.turn.has_come(not_before_) && parts_.children.is_free(kCoordinator);
}

void CoordinatorKeeper::start(const ClusterMap& map, Time lease) {
  wanted_.reset();
  stopping_.reset();
  suspected_.reset();
  stamp_ = map.stamp;
  machines_ = map.machines(parts_.self);
  lease_ = lease;
  const auto shards = static_cast<std::uint32_t>(map.shards.size());
  CoordinatorStart start{.term = map.coordinator,
                         .rolls_back = rolls_back(map),
                         .servers = shards,
                         .machines = machines_,
                         .lease = lease,
                         .has_trained = map.stage != Stage::New,
                         .losses = std::exchange(losses_, {}),
                         .reached = map.reached};
  parts_.children.spawn(
      {.node = kCoordinator, .coordinator = std::move(start), .generation = map.generation});
}

void CoordinatorKeeper::inform(const ClusterMap& map, Time lease) {
  Children& children = parts_.children;
  if (std::exchange(lease_, lease) != lease) children.tell(kCoordinator, core::LeaseRenewed{lease});
  if (std::exchange(stamp_, map.stamp) != map.stamp) {
    std::vector<core::Machine> machines = map.machines(parts_.self);
    if (machines != machines_) {
      machines_ = std::move(machines);
      children.tell(kCoordinator, core::MachinesChanged{machines_});
    }
  }
  if (map.stopping && map.stopping != stopping_) {
    stopping_ = map.stopping;
    children.tell(kCoordinator, core::StopRequested{stopping_->exit_code, stopping_->why});
  }
}

// Kills a coordinator that has been silent for too long. Its newest events may still be unread,
// so the agent checks again a second later before it kills.
void CoordinatorKeeper::end_if_frozen(const Child& child) {
  constexpr Duration kSecondLook = std::chrono::seconds(1);
  Turn& turn = parts_.turn;
  if (!child.listens || !turn.has_come(child.heard + parts_.options.server_timeout)) {
    return suspected_.reset();
  }
  if (suspected_ == Time::max()) return;  // It is killed already.
  if (!suspected_) suspected_ = turn.now;
  if (!turn.has_come(*suspected_ + kSecondLook)) return;
  suspected_ = Time::max();
  turn.notify("warning: the coordinator no longer responds");
  parts_.children.kill(kCoordinator);
}

}  // namespace paceline::cluster
