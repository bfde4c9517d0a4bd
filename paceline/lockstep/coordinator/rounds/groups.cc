#include "paceline/lockstep/coordinator/rounds/groups.h"

#include <algorithm>
#include <set>

#include "paceline/base/text.h"

namespace paceline::core::lockstep {
namespace {

// One failure probably means that a member was lost, so the run soon forms a new group. If two new
// groups fail in a row, a firewall may block them all, so the pause is longer.
constexpr Duration kPauseAfterLoss = std::chrono::seconds(1);
constexpr Duration kPauseIfForbidden = std::chrono::seconds(30);
constexpr std::uint32_t kMostDoublings = 8;
constexpr std::uint64_t kCommitsToForgive = 100;

}  // namespace

Backends Groups::backends() const {
  const Transport wanted = run_.options.code.empty() ? run_.options.transport : Transport::Tls;
  if (wanted == Transport::Tls || run_.out.now() < pauses_until_) return {};
  Backends found{.is_asked_for = wanted == Transport::Collective};
  for (const auto& [worker, member] : run_.roster.all())
    found.placements.emplace(worker, member.script.profile.placement);
  return found;
}

std::uint64_t Groups::form(const std::vector<WorkerId>& members, std::uint64_t round) {
  const Backends allowed = backends();
  const std::string name = allowed.of(members);
  if (name == group_.backend && members == members_) return group_.id;
  group_ = {};
  if (name.empty()) return 0;
  std::set<std::string_view> machines;
  for (const WorkerId worker : members) machines.insert(allowed.placements.at(worker).machine);
  group_ = {.id = round,
            .size = static_cast<std::uint32_t>(members.size()),
            .backend = name,
            .is_local = machines.size() == 1};
  members_ = members;
  commits_ = 0;
  for (std::uint32_t rank = 0; rank < group_.size; ++rank) invite(rank);
  return group_.id;
}

void Groups::invite(std::uint32_t rank) {
  group_.rank = rank;
  run_.out.send(worker_node(members_[rank]), group_);
}

void Groups::take(WorkerId worker, const protocol::Group& news) {
  if (group_.id == 0 || news.id != group_.id || std::ranges::count(members_, worker) == 0) return;
  if (!news.problem.empty()) return fail(cat("worker ", worker, " says: ", news.problem));
  if (news.port == 0) return forget(worker);
  if (worker != members_.front() || group_.port != 0) return;
  group_.hosts = news.hosts;
  group_.port = news.port;
  for (std::uint32_t rank = 1; rank < group_.size; ++rank) invite(rank);
}

void Groups::committed() {
  run_.metrics.count_collective();
  has_new_group_failed_ = false;
  if (++commits_ == kCommitsToForgive) failures_ = 0;
}

void Groups::fail(const std::string& why) {
  const Duration pause =
      (has_new_group_failed_ ? kPauseIfForbidden : kPauseAfterLoss) * (1U << failures_);
  has_new_group_failed_ = !is_proven();
  run_.out.log(is_proven() && failures_ < 2 ? Level::Info : Level::Warning,
               cat("the all-reduce over ", group_.backend, " has failed, so the run uses its own ",
                   "links, and tries again in ", seconds_text(pause), "; ", why));
  failures_ = std::min(failures_ + 1, kMostDoublings);
  pauses_until_ = run_.out.now() + pause;
  group_ = {};
}

void Groups::forget(WorkerId worker) {
  if (std::ranges::count(members_, worker) > 0) group_ = {};
}

}  // namespace paceline::core::lockstep
