#include "paceline/lockstep/coordinator/rounds/groups.h"

#include <algorithm>
#include <set>

#include "paceline/base/text.h"

namespace paceline::lockstep {
namespace {

// One failure probably means that a member was lost, so the run soon forms a new group. If two new
// groups fail in a row, a firewall may block them all, so the pause is longer.
constexpr Duration kPauseAfterLoss = std::chrono::seconds(1);
constexpr Duration kPauseIfForbidden = std::chrono::seconds(30);
constexpr std::uint32_t kMaxGroupDoublings = 8;
constexpr std::uint64_t kCommitsToReset = 100;

}  // namespace

Backends Groups::backends() const {
  const core::Transport wanted = run_.options.transport;
  if (wanted == core::Transport::Tls || run_.out.now() < pauses_until_) return {};
  Backends found{.is_asked_for = wanted == core::Transport::Collective,
                 .group = group_.id != 0 ? members_ : std::vector<WorkerId>(),
                 .is_forming = is_forming(),
                 .forming_seconds = forming_seconds_.value_or(0)};
  for (const auto& [worker, member] : run_.roster.all())
    found.placements.emplace(worker, member.script.profile.placement);
  return found;
}

std::uint64_t Groups::form(const std::vector<WorkerId>& members, std::uint64_t round) {
  if (expects_return(members)) return 0;
  incomplete_since_.reset();
  const Backends allowed = backends();
  const std::string name = allowed.of(members);
  if (name == group_.backend && members == members_) return group_.id;
  end(group_.id);
  if (name.empty()) return 0;
  std::set<std::string_view> machines;
  for (const WorkerId worker : members) machines.insert(allowed.placements.at(worker).machine);
  group_ = {.id = round,
            .size = static_cast<std::uint32_t>(members.size()),
            .backend = name,
            .is_local = machines.size() == 1};
  members_ = members;
  const std::set<WorkerId> all(members.begin(), members.end());
  forming_ = {.absent = all, .unready = all, .since = run_.out.now()};
  commits_ = 0;
  for (std::uint32_t rank = 0; rank < group_.size; ++rank) {
    group_.rank = rank;
    run_.out.send(worker_node(members_[rank]), group_);
  }
  return group_.id;
}

// Says whether the missing members may be back before a smaller group would be ready.
bool Groups::expects_return(const std::vector<WorkerId>& remaining) {
  const auto is_in_run = [&](WorkerId worker) { return run_.roster.find(worker) != nullptr; };
  const bool is_subset = remaining != members_ && std::ranges::includes(members_, remaining);
  if (!is_subset || !std::ranges::all_of(members_, is_in_run)) return false;
  if (group_.id != 0 && backends().of(members_) != group_.backend) return false;
  if (!incomplete_since_) incomplete_since_ = run_.out.now();
  return forming_seconds_ ? to_seconds(run_.out.now() - *incomplete_since_) < *forming_seconds_
                          : is_forming();
}

bool Groups::is_member(WorkerId worker, std::uint64_t group) const {
  return group != 0 && group == group_.id && std::ranges::count(members_, worker) > 0;
}

void Groups::begins_round(WorkerId worker, std::uint64_t round) {
  if (round >= group_.id && forming_.absent.erase(worker) > 0) forming_.since = run_.out.now();
}

void Groups::take(WorkerId worker, const protocol::GroupStore& store) {
  if (!is_member(worker, store.id) || worker != members_.front() || forming_.store) return;
  forming_.store = store;
  for (const WorkerId member : members_) {
    if (member != worker) run_.out.send(worker_node(member), store);
  }
}

void Groups::take(WorkerId worker, const protocol::GroupFormed& formed) {
  if (!is_member(worker, formed.id)) return;
  forming_.absent.erase(worker);
  if (forming_.unready.erase(worker) == 0 || is_forming()) return;
  forming_seconds_ = to_seconds(run_.out.now() - forming_.since);
  run_.out.log(core::Level::Info, cat(group_.size, " workers have formed a ", group_.backend,
                                      " group in ", fixed(*forming_seconds_, 2), " s"));
}

void Groups::take(WorkerId worker, const protocol::GroupFailed& failed) {
  if (is_member(worker, failed.id)) fail(cat("worker ", worker, " says: ", failed.problem));
}

void Groups::take(WorkerId worker, const protocol::GroupBusy& busy) {
  if (is_member(worker, busy.id)) end(busy.id);
}

void Groups::tick() {
  if (!is_forming() || run_.out.now() - forming_.since <= kMaxForming) return;
  // A script that validates or stalls is not a fault of the backend.
  if (!forming_.absent.empty()) return end(group_.id);
  fail(cat("the group has not formed within ", seconds_text(kMaxForming)));
}

void Groups::committed() {
  run_.metrics.count_collective();
  has_new_group_failed_ = false;
  if (++commits_ == kCommitsToReset) failures_ = 0;
}

void Groups::fail(const std::string& why) {
  const Duration pause =
      (has_new_group_failed_ ? kPauseIfForbidden : kPauseAfterLoss) * (1U << failures_);
  has_new_group_failed_ = !is_proven();
  run_.out.log(is_proven() && failures_ < 2 ? core::Level::Info : core::Level::Warning,
               cat("the all-reduce over ", group_.backend, " has failed, so the run uses its own ",
                   "links, and tries again in ", seconds_text(pause), "; ", why));
  failures_ = std::min(failures_ + 1, kMaxGroupDoublings);
  pauses_until_ = run_.out.now() + pause;
  end(group_.id);
}

void Groups::end(std::uint64_t group) {
  if (group == 0 || group != group_.id) return;
  group_ = {};
  forming_ = {};
  for (const WorkerId worker : members_) {
    if (run_.roster.find(worker)) run_.out.send(worker_node(worker), protocol::LeaveGroup{});
  }
}

void Groups::forget(WorkerId worker) {
  if (std::ranges::count(members_, worker) > 0) end(group_.id);
}

}  // namespace paceline::lockstep
