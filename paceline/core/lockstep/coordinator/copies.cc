#include "paceline/core/lockstep/coordinator/copies.h"

#include <algorithm>

#include "paceline/base/text.h"
#include "paceline/core/lockstep/replica.h"

namespace paceline::core::lockstep {
namespace {

constexpr Duration kLeastCopyInterval = std::chrono::seconds(2);
constexpr int kIntervalOverSpare = 10;

std::uint64_t trained_by(const std::optional<protocol::Position>& position) {
  return position ? count_of(position->trained) : 0;
}

}  // namespace

std::uint64_t Copies::restore(WorkerId worker, bool is_for_merges) {
  Presence& presence = *members_.find(worker);
  const std::uint64_t round = members_.assign_round(worker);
  Replica replica = *snapshots_.replica();
  if (presence.health < Health::Spoiled) {
    if (replica.base != 0 && replica.base == presence.base) replica.model = nullptr;
    if (is_for_merges && members_.is_remote(worker) && worker != members_.main() &&
        replica.essential_bytes < size_of(replica.state)) {
      replica.state = slice(replica.state, 0, replica.essential_bytes);
      replica.position.optimizer = common_id(round, 0);
    }
  }
  presence.health = Health::Sound;
  presence.told.reset();
  if (presence.standing != Standing::Current) ++stats_.workers[worker.value].late.copies;
  deliver(worker, replica, round);
  out_.log(Level::Info, cat("worker ", worker, " gets the replica of step ", replica.position.step,
                            " in ", size_of(replica.model) + size_of(replica.state), " bytes"));
  return round;
}

void Copies::deliver(WorkerId worker, const Replica& replica, std::uint64_t round) {
  members_.find(worker)->delivery = send_replica(worker_node(worker), ++deliveries_, round, replica,
                                                 members_.window_bytes(worker), out_);
}

void Copies::take(WorkerId worker, const protocol::ChunksTaken& taken) {
  std::optional<Sender>& delivery = members_.find(worker)->delivery;
  if (delivery) delivery->take(taken, out_);
  if (delivery && delivery->is_done()) delivery.reset();
}

void Copies::take(WorkerId worker, const protocol::Spare& spare) {
  members_.find(worker)->spare = spare.position;
  if (!spare.position && asked_ == worker) snapshots_.forget(worker);
  if (!spare.position || !began_) return;
  due_ = *began_ + kIntervalOverSpare * (out_.now() - *began_);
  began_.reset();
}

WorkerId Copies::nearest(const Plan& plan) const {
  for (const auto& [worker, share] : plan.shares) {
    if (!members_.is_remote(worker)) return worker;
  }
  return plan.shares.begin()->first;
}

// Returns null if no worker of another host can keep a spare.
std::optional<WorkerId> Copies::find_keeper() {
  for (const WorkerId worker : members_.trusted()) {
    const Presence& presence = *members_.find(worker);
    const bool is_fit = presence.is_willing() && presence.is_idle() && !presence.is_benched;
    if (is_fit && members_.is_remote(worker) && members_.has_link(worker)) return worker;
  }
  return std::nullopt;
}

void Copies::renew(const Plan& plan) {
  if (!due_) due_ = out_.now() + kLeastCopyInterval;
  if (out_.now() < *due_ || plan.shares.empty()) return;
  const WorkerId source = nearest(plan);
  std::size_t holders = 0;
  for (const auto& [worker, share] : plan.shares) {
    if (!members_.is_trusted(worker)) continue;
    if (!members_.share_a_host(worker, source)) {
      spread_at_ = out_.now();
      return;
    }
    ++holders;
  }
  const bool is_remote = members_.is_remote(source);
  const std::optional<WorkerId> keeper = is_remote ? std::nullopt : find_keeper();
  if (keeper && members_.find(*keeper)->delivery) return;
  // Even the first spare must not fill a slow link that the workers may soon need.
  const double bytes =
      kReplicaOverModel * sizeof(float) * static_cast<double>(stats_.model.parameter_count);
  const Duration transfer = from_seconds(members_.link(keeper.value_or(source)).seconds(bytes));
  if (out_.now() - spread_at_ < kIntervalOverSpare * transfer) return;
  const bool is_cheap = keeper || is_remote ? snapshots_.is_cheap(kIntervalOverSpare)
                                            : holders == 1 && snapshots_.is_cheap();
  if (is_cheap && snapshots_.age() >= kLeastCopyInterval) return snapshots_.fetch(source);
  const std::optional<Replica>& copy = snapshots_.replica();
  if (keeper && copy && trained_by(copy->position) > trained_by(members_.find(*keeper)->spare)) {
    began_ = out_.now();
    deliver(*keeper, *copy, 0);
  }
}

// A worker is asked once, so a spare that is worse than its description cannot hold up the run.
bool Copies::recover(std::uint64_t trained) {
  if (asked_ && snapshots_.is_fetching()) return true;
  if (Presence* const asked = asked_ ? members_.find(*asked_) : nullptr) asked->spare.reset();
  asked_.reset();
  for (const WorkerId worker : members_.trusted()) {
    const std::uint64_t own = trained_by(members_.find(worker)->spare);
    if (own <= trained) continue;
    trained = own;
    asked_ = worker;
  }
  if (asked_) snapshots_.fetch(*asked_, true);
  return asked_.has_value();
}

void Copies::distrust(WorkerId worker) {
  if (!snapshots_.distrust(worker)) return;
  for (const WorkerId keeper : members_.present()) {
    Presence& presence = *members_.find(keeper);
    if (!presence.spare && !presence.delivery) continue;
    presence.spare.reset();
    out_.send(worker_node(keeper), protocol::Spare{});
  }
}

}  // namespace paceline::core::lockstep
