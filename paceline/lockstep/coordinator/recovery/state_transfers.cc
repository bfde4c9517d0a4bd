#include "paceline/lockstep/coordinator/recovery/state_transfers.h"

#include <algorithm>

#include "paceline/base/check.h"
#include "paceline/base/text.h"

namespace paceline::lockstep {
namespace {

constexpr Duration kMinCopyInterval = std::chrono::seconds(2);
constexpr int kIntervalOverBackup = 10;

}  // namespace

bool StateTransfers::keeps_optimizer(WorkerId worker, const protocol::Position& replica,
                                     bool must_equal) const {
  const Member& member = run_.roster.at(worker);
  if (member.has_healthy_replica() && member.report->position.optimizer == replica.optimizer)
    return true;
  return !must_equal && member.health < Health::Corrupt && run_.roster.is_remote(worker) &&
         worker != run_.roster.main();
}

void StateTransfers::send(WorkerId worker, Replica replica, bool needs_optimizer,
                          std::uint64_t round) {
  const Member& member = run_.roster.at(worker);
  const bool is_equal = keeps_optimizer(worker, replica.position, true);
  const bool keeps = keeps_optimizer(worker, replica.position, needs_optimizer);
  if (keeps && (!replica.model || replica.essential_bytes < size_of(replica.state))) {
    replica.state = replica.essential_state();
    if (!is_equal) replica.position.optimizer = common_id(round, 0);
  }
  if (!replica.has_optimizer)
    replica.position.optimizer = common_id(round, 0);  // It keeps its own.
  const bool has_weights = replica.base != 0 && replica.base == merge_log_.base_of(worker);
  if (has_weights && member.health < Health::Corrupt) replica.model = nullptr;
  if (member.state != MemberState::Current) run_.metrics.count_state_transfer(worker);
  deliver(worker, replica, round);
  run_.out.log(core::Level::Info,
               cat("worker ", worker, " gets the replica of step ", replica.position.step, " in ",
                   size_of(replica.model) + size_of(replica.state), " bytes"));
}

void StateTransfers::deliver(WorkerId worker, const Replica& replica,
                             std::optional<std::uint64_t> load_round) {
  deliveries_.insert_or_assign(worker,
                               send_replica(worker_node(worker), ++number_, load_round, replica,
                                            run_.links.window_bytes(worker), run_.out));
}

void StateTransfers::take(WorkerId worker, const protocol::ChunksTaken& taken) {
  if (!is_sending(worker)) return;
  deliveries_.at(worker).take(taken, run_.out);
  if (deliveries_.at(worker).is_done()) deliveries_.erase(worker);
}

void StateTransfers::take(WorkerId worker, const protocol::Backup& backup) {
  backups_.erase(worker);
  if (backup.position) backups_[worker] = count_of(backup.position->trained);
  if (!backup.position && asked_ == worker) snapshots_.forget(worker);
  if (!backup.position || !began_) return;
  due_ = *began_ + kIntervalOverBackup * (run_.out.now() - *began_);
  began_.reset();
}

void StateTransfers::forget(WorkerId worker) {
  deliveries_.erase(worker);
  backups_.erase(worker);
}

WorkerId StateTransfers::nearest() const {
  PACELINE_CHECK(!job_.plan.shares.empty(), "the plan has a worker");
  const auto bytes = static_cast<double>(snapshots_.model_bytes());
  const auto seconds = [&](const auto& share) {
    return run_.roster.is_remote(share.first) ? run_.links.of(share.first).seconds(bytes) : 0;
  };
  return std::ranges::min_element(job_.plan.shares, {}, seconds)->first;
}

// Returns null if no worker of another host can keep a backup.
std::optional<WorkerId> StateTransfers::find_keeper() const {
  for (const WorkerId worker : run_.roster.present()) {
    const Member& member = run_.roster.at(worker);
    const bool is_fit = member.is_available() && member.is_idle() && !member.is_quarantined &&
                        member.state != MemberState::Joins;
    if (is_fit && run_.roster.is_remote(worker) && run_.links.is_known(worker)) return worker;
  }
  return std::nullopt;
}

void StateTransfers::renew() {
  if (!due_) due_ = run_.out.now() + kMinCopyInterval;
  if (run_.out.now() < *due_ || job_.plan.shares.empty()) return;
  const WorkerId source = nearest();
  for (const auto& [worker, share] : job_.plan.shares) {
    if (!run_.machines.share_a_host(worker, source)) {
      spread_at_ = run_.out.now();
      return;
    }
  }
  const bool is_remote = run_.roster.is_remote(source);
  const std::optional<WorkerId> keeper = is_remote ? std::nullopt : find_keeper();
  if (keeper && is_sending(*keeper)) return;
  // Even the first backup must not fill a slow link that the workers may soon need.
  const double bytes = kReplicaOverModel * static_cast<double>(snapshots_.model_bytes());
  const Duration transfer = from_seconds(run_.links.of(keeper.value_or(source)).seconds(bytes));
  if (run_.out.now() - spread_at_ < kIntervalOverBackup * transfer) return;
  const bool is_cheap = is_remote
                            ? snapshots_.is_cheap(kIntervalOverBackup)
                            : (keeper || job_.plan.shares.size() == 1) && snapshots_.is_cheap();
  if (is_cheap && snapshots_.age() >= kMinCopyInterval) return snapshots_.fetch(source);
  const std::optional<Replica>& copy = snapshots_.replica();
  const std::uint64_t kept = keeper && backups_.contains(*keeper) ? backups_.at(*keeper) : 0;
  if (keeper && copy && count_of(copy->position.trained) > kept) {
    began_ = run_.out.now();
    deliver(*keeper, *copy, std::nullopt);
  }
}

// A worker is asked once, so a backup that is worse than its description cannot hold up the run.
std::optional<WorkerId> StateTransfers::find_backup(std::uint64_t trained) const {
  if (asked_ && snapshots_.is_fetching()) return asked_;
  std::optional<WorkerId> best;
  for (const auto& [worker, seen] : backups_) {
    if (worker == asked_ || seen <= trained) continue;
    trained = seen;
    best = worker;
  }
  return best;
}

void StateTransfers::recover(std::optional<WorkerId> keeper) {
  if (keeper == asked_) return;
  if (asked_) backups_.erase(*asked_);
  asked_ = keeper;
  if (keeper) snapshots_.fetch(*keeper, Snapshots::Kind::Backup);
}

void StateTransfers::invalidate(WorkerId worker) {
  if (!snapshots_.invalidate(worker)) return;
  for (const WorkerId keeper : run_.roster.present()) {
    if (backups_.erase(keeper) > 0 || is_sending(keeper))
      run_.out.send(worker_node(keeper), protocol::DropBackup{});
  }
}

}  // namespace paceline::lockstep
