#include "paceline/lockstep/coordinator/startup.h"

#include <algorithm>
#include <string>
#include <vector>

#include "paceline/base/text.h"

namespace paceline::lockstep {
namespace {

// Time within which the running workers of other hosts find a new coordinator.
constexpr Duration kReconnectWait = std::chrono::seconds(2);

// A machine that is still starting may be very slow. By default the first step waits only for those
// that are ready within a few seconds. It does not wait for a machine across a long link, which is
// calibrated while the others train (Scheduler::may_be_planned).
core::QuorumOptions quorum_of(const Options& options) {
  constexpr Duration kMaxGrace = std::chrono::seconds(3);
  core::QuorumOptions quorum = options.quorum;
  const bool wants_all = choices_of(options).wants_all_workers() || !options.takes_over;
  if (wants_all) return quorum;
  quorum.grace = std::min(quorum.grace, kMaxGrace);
  quorum.max_round_trip = core::kLongRoundTrip;
  return quorum;
}

}  // namespace

Startup::Startup(const RunState& run) : run_(run), quorum_(quorum_of(run.options), run.machines) {}

void Startup::begin() {
  began_ = run_.out.now();
  reminder_ = core::Reminder(began_, core::kUsualStart);
}

bool Startup::is_early(WorkerId worker) const {
  const auto begins = [&](WorkerId id) { return run_.machines.begins_the_run(id); };
  if (begins(worker)) return false;
  if (run_.options.history.term == 0)
    return std::ranges::any_of(run_.machines.present_workers(), begins);
  return run_.out.now() - began_ < kReconnectWait &&
         std::ranges::any_of(run_.liveness.awaited(), begins);
}

bool Startup::awaits_a_machine() const {
  return !is_over_ && run_.options.history.term == 0 && run_.machines.present_workers().empty();
}

// After a takeover the run waits briefly for the workers of other hosts and the probes of their
// links, so that all go on together and no replica has to be sent. It waits longer only for a
// worker that is known to be running, or if the best replica may still be missing.
bool Startup::has_reconnected(bool is_ending) const {
  const std::vector<WorkerId> awaited = run_.liveness.awaited();
  const std::vector<WorkerId> present = run_.roster.present();
  if (run_.out.now() - began_ < kReconnectWait) {
    return awaited.empty() &&
           std::ranges::all_of(present, [&](WorkerId id) { return run_.links.is_known(id); });
  }
  const auto is_running = [&](WorkerId id) {
    return !run_.roster.is_remote(id) || run_.roster.find(id);
  };
  const auto is_recent = [&](WorkerId id) {
    const Member& member = run_.roster.at(id);
    return member.has_replica() &&
           member.report->position.step >= std::max<Version>(run_.progress.step(), 1);
  };
  return awaited.empty() || (!is_ending && std::ranges::none_of(awaited, is_running) &&
                             std::ranges::any_of(run_.roster.present(), is_recent));
}

// After another coordinator the workers are running already, so the wait is short.
std::optional<core::Stop> Startup::advance(bool has_script, bool is_ending) {
  if (is_over_) return std::nullopt;
  if (awaits_a_machine()) {
    begin();
    return quorum_.await_workers(run_.out);
  }
  const core::Timeouts& timeouts = run_.options.timeouts;
  const std::vector<WorkerId> awaited = run_.liveness.awaited();
  const Duration waited = run_.out.now() - began_;
  const bool is_first = run_.options.history.term == 0;
  const Duration limit = is_first ? timeouts.start : timeouts.silence;
  if (has_script &&
      (waited >= limit || (is_first ? awaited.empty() : has_reconnected(is_ending)))) {
    // A worker can get a part of the first step once it has reported and its link is measured.
    is_over_ = quorum_.is_met(run_.out, [&](WorkerId worker) {
      const Member* const member = run_.roster.find(worker);
      return member != nullptr && member->is_available() && run_.links.is_known(worker) &&
             !run_.links.is_probed(worker);
    });
    return quorum_.failure();
  }
  std::vector<std::string> names;
  for (const WorkerId worker : awaited) names.push_back(to_string(worker_node(worker)));
  if (waited >= timeouts.start && !run_.liveness.has_no_workers()) {
    return core::Stop{ExitCode::Failed,
                      cat("not all processes had connected after ", seconds_text(waited), ": ",
                          join(names), " missing; see logs/ of the run")};
  }
  if (!names.empty() && reminder_.is_due(run_.out.now())) {
    run_.out.log(core::Level::Warning,
                 cat("still waiting for ", join(names), " after ", seconds_text(waited), " (up to ",
                     seconds_text(limit), ")"),
                 names.size() == 1 ? core::about(*awaited.begin()) : core::Topic{});
  }
  return std::nullopt;
}

}  // namespace paceline::lockstep
