#include "paceline/lockstep/coordinator/membership/liveness.h"

#include <algorithm>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/text.h"
#include "paceline/core/failures.h"
#include "paceline/lockstep/coordinator/state/run_state.h"

namespace paceline::lockstep {
namespace {

constexpr double kTwoHeartbeats = 1.1;  // seconds
constexpr Duration kSilenceWarning = std::chrono::seconds(3);

}  // namespace

Liveness::Liveness(const RunState& run) : run_(run) {
  update({});
  for (const WorkerId worker : run.machines.present_workers()) {
    Slot& slot = slots_[worker.value];
    slot.is_awaited = run.machines.begins_the_run(worker) || run.options.history.term > 0;
    slot.is_gone = !slot.is_awaited;
  }
  if (!std::ranges::all_of(run.machines.all(), &core::Machine::is_present))
    grace_ = {run.options.timeouts.workers};
}

Time Liveness::now() const { return run_.out.now(); }

void Liveness::update(const core::Machines::Change& change) {
  slots_.resize(std::max<std::size_t>(run_.machines.ranks(), run_.stats.workers.size()));
  run_.metrics.resize(slots_.size());
  for (const WorkerId worker : change.gone) {
    PACELINE_CHECK(!run_.roster.find(worker), "a worker of a lost machine is not a member");
    if (!std::exchange(slots_[worker.value].is_gone, true))
      grace_ = {run_.options.timeouts.workers};
    stop_awaiting(worker);
  }
  for (const WorkerId worker : change.fresh) {
    give_up(worker);
    slots_[worker.value] = {};
    run_.metrics.clear_memory_limit(worker);
    if (!run_.progress.has_begun() && run_.machines.begins_the_run(worker))
      slots_[worker.value] = {.is_awaited = true, .is_gone = false};
  }
}

void Liveness::enroll(WorkerId worker, std::uint64_t process_id) {
  Slot& slot = slots_[worker.value];
  if (slot.absence && slot.absence->process_id == process_id) slot.absence.reset();
  give_up(worker);
  slot.is_gone = false;
}

void Liveness::remove(WorkerId id, std::optional<core::Failure> failure) {
  Slot& slot = slots_[id.value];
  const Member& member = run_.roster.at(id);
  const bool is_remote = run_.roster.is_remote(id);
  if (member.state == MemberState::Late && failure &&
      failure->cause == core::FailureCause::Connection)
    slot.absence = {*failure, member.script.process_id};
  slot.is_awaited = slot.is_awaited && failure && !is_remote;
  slot.is_gone = slot.is_gone || (!failure && is_remote);
  last_present_ = now();
  if (failure && !slot.absence) note(std::move(*failure));
}

void Liveness::give_up(WorkerId worker) {
  if (auto absence = std::exchange(slots_[worker.value].absence, std::nullopt))
    note(std::move(absence->failure));
}

// The agent tells the user of processes that end, but it does not see those of other hosts.
void Liveness::note(core::Failure failure) {
  failure.at = run_.progress.has_begun() ? run_.out.real_time() - run_.progress.started() : Time{};
  const bool is_news =
      run_.roster.is_remote({failure.node.index}) || failure.cause == core::FailureCause::Silence;
  run_.out.log(is_news ? core::Level::Warning : core::Level::Info,
               cat(to_string(failure.node), " is out: ", failure.text),
               core::topic_of(core::Topic::Kind::Lost, failure.node));
  run_.metrics.count_failure(std::move(failure));
}

void Liveness::count_violation(WorkerId worker) {
  if (is_banned(worker)) return;
  ++slots_[worker.value].violations;
  if (!is_banned(worker)) return;
  run_.out.log(core::Level::Warning,
               cat("worker ", worker, " has broken the protocol ", kMaxViolations,
                   " times, and stays out of the run",
                   run_.roster.is_remote(worker)
                       ? ". If you do not trust its machine, type `paceline remove MACHINE`"
                       : ""),
               core::about(worker));
}

void Liveness::died(const core::ProcessDied& died) {
  give_up({died.node.index});
  Slot& slot = slots_[died.node.index];
  slot.is_gone = !died.returns;
  slot.is_awaited = slot.is_awaited && died.returns;
  if (died.signal == 0 && died.exit_code == 0) return;
  if (!run_.metrics.explain_failure(died)) note(core::failure_of(died));
}

std::vector<WorkerId> Liveness::tick(double bytes) {
  const Roster& roster = run_.roster;
  if (!ticked_) restart_clock();
  grace_.left -= std::min(grace_.left, now() - ticked_.value_or(now()));
  ticked_ = now();
  // A main script that cannot train may still validate and save, long after the others have ended.
  // After a `break` it does so with a round open.
  const Member* const main = roster.find(roster.main());
  const bool is_main_busy = main && main->report && (main->has_left_loop() || !main->is_idle());
  if (roster.can_train(run_.progress.rule()) || is_main_busy) last_present_ = now();
  for (WorkerId id{0}; id.value < ranks(); ++id.value) {
    if (now() - slots_[id.value].heard >= kMaxStall) give_up(id);
  }
  std::vector<WorkerId> found;
  for (const auto& [worker, member] : roster.all()) {
    Slot& slot = slots_[worker.value];
    const double transfer = run_.links.is_known(worker) ? run_.links.of(worker).seconds(bytes) : 0;
    const Duration silence = now() - slot.heard - from_seconds(2 * transfer);
    if (member.state == MemberState::Late && silence < kMaxStall) continue;
    if (silence > run_.options.timeouts.silence) found.push_back(worker);
    if (std::exchange(slot.is_named, silence > kSilenceWarning) || !slot.is_named) continue;
    run_.out.log(core::Level::Warning,
                 cat("worker ", worker, " has been silent for ",
                     fixed(to_seconds(now() - slot.heard), 0), " s"),
                 core::topic_of(core::Topic::Kind::Silent, worker_node(worker)));
  }
  return found;
}

bool Liveness::is_quiet(WorkerId worker, std::size_t bytes) const {
  return to_seconds(now() - slots_[worker.value].heard) >
         kTwoHeartbeats + 2 * run_.links.of(worker).seconds(static_cast<double>(bytes));
}

std::vector<WorkerId> Liveness::awaited() const {
  std::vector<WorkerId> found;
  for (WorkerId id{0}; id.value < ranks(); ++id.value) {
    const Member* const member = run_.roster.find(id);
    if (is_awaited(id) && !(member != nullptr && member->report)) found.push_back(id);
  }
  return found;
}

bool Liveness::has_no_workers() const {
  for (WorkerId id{0}; id.value < ranks(); ++id.value) {
    if (!is_gone(id) || run_.roster.find(id)) return false;
  }
  return true;
}

bool Liveness::await_lost_machine() {
  if (grace_.left == Duration{}) return false;
  if (!std::exchange(grace_.is_announced, true)) {
    run_.out.log(core::Level::Warning,
                 cat("the machines that are left cannot go on; waiting up to ",
                     fixed(to_seconds(grace_.left), 0), " s for a lost one to come back"));
  }
  return true;
}

}  // namespace paceline::lockstep
