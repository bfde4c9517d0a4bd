#include "paceline/lockstep/coordinator/state/metrics.h"

#include <algorithm>

#include <nlohmann/json.hpp>

#include "paceline/base/text.h"
#include "paceline/core/failures.h"
#include "paceline/core/memory_limit.h"
#include "paceline/core/verdict.h"
#include "paceline/lockstep/replica.h"

namespace paceline::lockstep {

Metrics::Metrics(const core::RunHistory& history, core::Outbox& out)
    : stats_(history.before.value_or(core::RunStats{})), out_(out) {
  stats_.phase = core::Phase::Starting;
  stats_.training = false;
  stats_.model.saved.reset();
  stats_.checkpoints.newest =
      history.resume ? history.resume->saved_progress() : core::SavedProgress{};
  stats_.checkpoints.awaits_beyond.reset();
  for (core::WorkerStats& worker : stats_.workers) worker.state = core::WorkerStats::State::Out;
  if (!stats_.lockstep) {
    stats_.lockstep.emplace();
    if (history.resume) core::inherit_reasons(*history.resume, *stats_.lockstep);
  }
  if (history.term == 0 && history.resume) {
    stats_.start = history.resume->start;
    stats_.samples.before = stats_.samples.applied = history.resume->samples;
  }
}

void Metrics::begin_phase(const protocol::Enroll& script) {
  stats_.lockstep->global_batch = script.global_batch;
  const bool is_uniform = script.phase.training == 0 || stats_.lockstep->samples == script.samples;
  stats_.lockstep->samples = is_uniform ? script.samples : 0;
  stats_.model.parameter_count = model_bytes_of(script) / sizeof(float);
  stats_.samples.budget = script.last_step;
  nlohmann::json start = start_of(script);
  start["may_count"] = script.auditing.may_count;  // The advice for a resume depends on it.
  stats_.start = start.dump();
}

// The next audit covers only its own phase, so the warnings of this one become final.
void Metrics::end_phase() {
  core::LockstepStats& lockstep = *stats_.lockstep;
  lockstep.unchecked = core::assess(stats_).unchecked;
  lockstep.audits = {lockstep.audits.passed, lockstep.audits.failed};
  lockstep.has_sliced = false;
}

void Metrics::begin_training(Time started, Time advanced, std::uint64_t earlier_batches) {
  stats_.training = true;
  stats_.phase = core::Phase::Training;
  stats_.started = started;
  stats_.last_applied = advanced;
  stats_.samples.before = earlier_batches;
}

void Metrics::set_position(std::uint64_t step, std::uint64_t batches) {
  if (batches > stats_.samples.applied)
    stats_.last_applied = stats_.supplied_until = out_.real_time();
  stats_.samples.applied = batches;
  stats_.version = step;
}

void Metrics::set_times(const core::RunTimes& times, std::optional<double> speedup) {
  stats_.lockstep->times = times;
  stats_.lockstep->speedup = speedup;
}

void Metrics::count_audit(protocol::AuditResult audit_result, const std::string& warning,
                          double limit) {
  using enum protocol::AuditResult;
  core::AuditStats& audits = stats_.lockstep->audits;
  if (!warning.empty() || audit_result > Undecided) audits.warning = warning;
  if (audit_result > Undecided && warning.empty()) audits.shared.reset();
  audits.tolerance = std::max(audits.tolerance, limit);
  if (audit_result == Mean || audit_result == Sum) ++audits.passed;
  if (audit_result == Close || audit_result >= Differs) ++audits.failed;
}

void Metrics::set_phase(core::Phase phase, std::string failure) {
  stats_.phase = phase;
  stats_.failure = std::move(failure);
}

void Metrics::set_plan(const Plan& plan, std::span<const Candidate> candidates) {
  for (const Candidate& worker : candidates) {
    const bool is_in = plan.shares.contains(worker.id);
    set_state(worker.id, is_in ? State::Computing : State::Idle);
    of(worker.id).share = is_in ? plan.shares.at(worker.id) : 0;
    if (worker.is_remote) set_link(worker.id, worker.link);
  }
}

void Metrics::count_checkpoint(const core::Saved& saved, bool is_final) {
  if (!saved.sha256.empty()) stats_.model.sha256 = saved.sha256;
  if (is_final) return;
  stats_.checkpoints.problem = saved.problem;
  if (saved.problem.empty()) {
    ++stats_.checkpoints.written;
  } else {
    out_.log(core::Level::Warning,
             cat("training goes on without a new checkpoint: ", saved.problem),
             {core::Topic::Kind::Checkpoint});
  }
}

void Metrics::write_line() {
  const double seconds = to_seconds(out_.real_time() - stats_.started);
  const core::LockstepStats& lockstep = *stats_.lockstep;
  nlohmann::ordered_json line{{"seconds", seconds},
                              {"version", stats_.version},
                              {"samples", nullptr},
                              {"batches", stats_.samples.applied},
                              {"speedup", nullptr}};
  if (lockstep.samples > 0) line["samples"] = stats_.samples.applied * lockstep.samples;
  if (lockstep.speedup) line["speedup"] = *lockstep.speedup;
  for (const core::WorkerStats& worker : stats_.workers) {
    line["steps"].push_back(worker.steps);
    line["shares"].push_back(worker.share);
    line["wait_share"].push_back(seconds > 0 ? to_seconds(worker.waited) / seconds : 0);
  }
  out_.emit(core::Record{core::Record::File::Metrics, line.dump()});
}

void Metrics::count_push(WorkerId worker, std::uint64_t bytes) {
  stats_.bytes.pushed += bytes;
  of(worker).pushed_bytes += bytes;
}

void Metrics::count_round(WorkerId worker, std::uint64_t steps, double step_seconds,
                          std::span<const protocol::Part> parts) {
  core::WorkerStats& own = of(worker);
  own.steps += steps;
  own.compute = from_seconds(step_seconds);
  own.busy += from_seconds(step_seconds * std::min(static_cast<double>(steps), 1000.0));
  ++own.applied.pushes;
  for (const protocol::Part& part : parts) own.applied.samples += part.range.count;
}

void Metrics::count_wait(WorkerId worker, Duration waited, std::size_t stood_in_for) {
  of(worker).waited += waited;
  of(worker).late.stood_in += stood_in_for;
}

void Metrics::begin_stall(const core::Stall& stall) {
  constexpr std::size_t kMaxStalls = 64;
  core::WorkerStats& own = of(stall.worker);
  own.state = State::Late;
  own.share = 0;
  ++own.late.stalls;
  own.late.cost += stall.cost;
  std::vector<core::Stall>& stalls = stats_.lockstep->stalls;
  if (stalls.size() >= kMaxStalls) stalls.erase(stalls.begin());
  stalls.push_back(stall);
}

void Metrics::end_stall(WorkerId worker, Duration away) {
  of(worker).late.away += away;
  for (core::Stall& stall : stats_.lockstep->stalls) {
    if (stall.worker == worker && !stall.away) stall.away = away;
  }
}

void Metrics::count_failure(core::Failure failure) {
  failure.at_step = of({failure.node.index}).steps;
  core::add_failure(stats_, std::move(failure));
}

// A broken link and the death behind it are one failure.
bool Metrics::explain_failure(const core::ProcessDied& died) {
  core::lower_memory_limit(stats_, out_, died);
  core::Failure failure = core::failure_of(died);
  std::vector<core::Failure>& failures = stats_.failures;
  const auto known =
      std::find_if(failures.rbegin(), failures.rend(),
                   [&](const core::Failure& other) { return other.node == died.node; });
  if (known != failures.rend() && core::absorbs(*known, failure)) return true;
  if (known == failures.rend() || known->cause == core::FailureCause::Hang ||
      known->cause == core::FailureCause::Signal || known->cause == core::FailureCause::Exit ||
      known->cause == core::FailureCause::Memory) {
    return false;
  }
  failure.at = known->at;
  failure.at_step = known->at_step;
  if (known->cause == core::FailureCause::Error) failure.text = known->text;
  *known = std::move(failure);
  return true;
}

}  // namespace paceline::lockstep
