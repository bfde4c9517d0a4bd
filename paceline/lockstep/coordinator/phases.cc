#include "paceline/lockstep/coordinator/phases.h"

#include <algorithm>
#include <utility>

#include <nlohmann/json.hpp>

#include "paceline/base/check.h"
#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/lockstep/replica.h"
#include "paceline/protocol/validate.h"

namespace paceline::lockstep {
namespace {

constexpr Duration kPhaseTimeout = std::chrono::seconds(10);

nlohmann::json field_of(const nlohmann::json& object, const char* key) {
  return object.contains(key) ? object[key] : nlohmann::json();
}

std::uint64_t number_in(const nlohmann::json& object, const char* key) {
  const nlohmann::json value = field_of(object, key);
  return value.is_number_unsigned() ? std::min(value.get<std::uint64_t>(), protocol::kMaxSteps) : 0;
}

// Reads what start_of() has written. A script must pass the epochs before a checkpoint anyway.
ScriptPhase phase_in_start(const std::string& text) {
  const nlohmann::json start = parse_json_or_null(text, kLocalJson);
  const nlohmann::json phase = field_of(start, "phase");
  const std::uint64_t epoch = std::max(number_in(phase, "epoch"), number_in(start, "epoch"));
  return {number_in(phase, "training"),
          number_in(phase, "growth"),
          number_in(phase, "first_step"),
          number_in(phase, "step"),
          epoch,
          field_of(phase, "lingers") == true};
}

// A worker that was late for a merge has counted the steps, but lacks the parts of the others.
bool has_whole_replica(const Member& member, std::uint64_t result) {
  const protocol::Position& position = member.report->position;
  if (!member.has_healthy_replica()) return false;
  if (result != 0) return position.weights == result;
  return gaps(position.trained, position.step * member.script.global_batch).empty();
}

}  // namespace

ScriptPhase phase_of(const core::Checkpoint& checkpoint) {
  return phase_in_start(checkpoint.start);
}

Phases::Phases(const RunState& run) : run_(run) {
  const core::RunHistory& history = run.options.history;
  if (history.term > 0 && history.before) current_ = phase_in_start(history.before->start);
  if (history.resume && phase_of(*history.resume).order() >= current_.order())
    current_ = phase_of(*history.resume);
}

bool Phases::keeps_out(WorkerId worker, const protocol::Enroll& script, std::uint64_t weights) {
  PACELINE_CHECK(!run_.roster.find(worker), "a member is not an outsider");
  forget(worker);
  const ScriptPhase phase = script.phase;
  if (phase.training == current_.training && phase.first_step != current_.first_step) {
    dismiss(worker);
    return true;
  }
  if (phase.order() == current_.order()) return false;
  if (phase.order() > current_.order()) unawaited_.push_back(worker);
  outsiders_.emplace(worker, Outsider{{script}, phase, weights});
  return true;
}

Member* Phases::find(WorkerId worker) {
  const auto found = outsiders_.find(worker);
  return found == outsiders_.end() ? nullptr : &found->second.member;
}

// The main script decides. Without it, the run goes on when the last worker has done so.
std::optional<WorkerId> Phases::first_in_next() const {
  const WorkerId main = run_.roster.main();
  std::optional<WorkerId> best;
  for (const auto& [worker, outsider] : outsiders_) {
    if (outsider.phase.order() <= current_.order()) continue;
    if (worker == main) return main;
    if (!best || outsider.phase.step > outsiders_.at(*best).phase.step) best = worker;
  }
  if (!best || !run_.roster.present().empty()) return std::nullopt;
  // A main script that comes back can still reach further parameters.
  const bool is_same_training = outsiders_.at(*best).phase.training == current_.training;
  if (is_same_training && run_.out.now() - run_.liveness.no_workers_since() >= kPhaseTimeout)
    return best;
  return run_.liveness.is_gone(main) || outsiders_.contains(main) ? best : std::nullopt;
}

std::map<WorkerId, Member> Phases::enter(WorkerId first,
                                         const std::function<bool(WorkerId)>& is_receiving) {
  expected_.clear();
  for (const WorkerId worker : run_.roster.present()) {
    const Member& member = run_.roster.at(worker);
    if (member.state == MemberState::Current) expected_.insert(worker);
    if (is_receiving(worker) || member.catches_up()) {
      run_.out.emit(core::Disconnect{worker_node(worker)});  // That ends its wait for the rest.
    } else {
      outsiders_.emplace(worker, Outsider{member, member.script.phase});
    }
  }
  current_ = outsiders_.at(first).phase;
  result_ = outsiders_.at(first).weights;
  began_ = run_.out.now();
  std::map<WorkerId, Member> arrived;
  for (const auto& [worker, outsider] : outsiders_) {
    if (outsider.phase.order() != current_.order()) continue;
    arrived.emplace(worker, outsider.member);
    expected_.insert(worker);
  }
  // The guard needs a second worker to check gradients. So a phase that would begin with one worker
  // also waits for the late ones.
  if (expected_.size() == 1) {
    for (const auto& [worker, outsider] : outsiders_) expected_.insert(worker);
  }
  return arrived;
}

bool Phases::is_gathering() {
  std::erase_if(expected_, [&](WorkerId worker) {
    const Member* const member = run_.roster.find(worker);
    if (member != nullptr && member->report && run_.links.is_known(worker)) return true;
    if (member == nullptr && !outsiders_.contains(worker)) return true;
    if (run_.out.now() - began_ < kPhaseTimeout) return false;
    run_.out.log(core::Level::Warning,
                 cat("worker ", worker, " stays out until its script reaches the ",
                     "phase that has begun at step ", current_.step),
                 core::about(worker));
    return true;
  });
  return !expected_.empty();
}

// A script that is behind within one training can skip epochs, because a replica brings it all that
// it has missed. A script that has missed a whole training cannot catch up. The next training may
// use any result of that one, such as a teacher model, and no replica contains it.
void Phases::guide(std::uint64_t epoch, bool is_stuck) {
  epoch = std::max(epoch, current_.epoch);
  for (auto next = outsiders_.begin(); next != outsiders_.end();) {
    auto& [worker, outsider] = *next++;
    Member& member = outsider.member;
    const bool is_same_training = outsider.phase.training == current_.training;
    const bool has_ended = outsider.phase.order() < current_.order() && member.has_ended();
    const bool is_whole = member.report && has_whole_replica(member, result_);
    const bool has_result = is_whole && member.report->position.step == current_.first_step;
    if (has_ended && outsider.phase.lingers && !is_same_training && !member.is_leaving) {
      if (!has_result) {
        dismiss(worker);
      } else if (!std::exchange(outsider.is_woken, true)) {
        run_.out.send(worker_node(worker), protocol::Ready{});
      }
      continue;
    }
    if (has_ended || member.is_leaving) {
      run_.out.send(worker_node(worker), protocol::Goodbye{});
      forget(worker);
      continue;
    }
    if (outsider.phase.order() > current_.order() || !member.is_idle() || member.has_left_loop())
      continue;
    const protocol::Report& report = *member.report;
    if (is_same_training ? report.epoch >= epoch : !has_result) {
      if (is_stuck || !is_same_training) dismiss(worker);
      continue;
    }
    member.told = {report.epoch, report.until, is_same_training ? epoch : kAfterTraining};
    if (is_whole && report.position.step >= report.until) member.told->run_epoch = report.epoch;
    run_.out.send(worker_node(worker), *member.told);
  }
}

void Phases::dismiss(WorkerId worker) {
  const std::string why =
      cat("cannot reach the script's current phase: ",
          current_.training > 0
              ? cat("training number ", current_.training + 1,
                    " may depend on the earlier ones, and this process lacks their result")
              : "its script has not unfrozen or added the same parameters in the epochs it passed");
  forget(worker);
  unawaited_.push_back(worker);
  if (worker == run_.roster.main()) {
    failure_ = cat("the main worker ", why,
                   ". Start a new run, in which the script loads its results and skips the "
                   "finished phases");
    return;
  }
  run_.out.log(run_.roster.is_remote(worker) ? core::Level::Warning : core::Level::Info,
               cat("worker ", worker, " stays out. It ", why), core::about(worker));
  run_.out.send(worker_node(worker), protocol::Expelled{0, cat("it ", why)});
}

}  // namespace paceline::lockstep
