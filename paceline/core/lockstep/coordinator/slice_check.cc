#include "paceline/core/lockstep/coordinator/slice_check.h"

#include <algorithm>
#include <numeric>
#include <tuple>

namespace paceline::core::lockstep {
namespace {

constexpr Duration kWarmUp = std::chrono::seconds(1);  // Usual spread of the scripts' first steps.
constexpr Duration kWaitIfForced = std::chrono::seconds(10);
constexpr int kVerySlow = 3;
// Factor between the steps of the checks that workers ask for.
constexpr std::uint64_t kPauseGrowth = 4;
// With these pauses, the steps and the copies of later checks take less than 1 % of the time.
constexpr std::uint64_t kPauseStepsPerWorker = 1000;
constexpr double kPauseOverCopies = 1000;
constexpr double kLeastCheckPause = 600;  // seconds

}  // namespace

// A script that cannot be checked says so before anybody asks. Without a verdict, a worker asks for
// another check.
void SliceCheck::take(WorkerId worker, const protocol::Finding& finding) {
  using enum protocol::Verdict;
  using enum protocol::Finding::Effect;
  protocol::PartRule rule = run_.progress.rule();
  const std::uint64_t size = std::clamp<std::uint64_t>(finding.number, 1, job_.script.units);
  if (finding.effect == Least) rule.least = std::max(rule.least, size);
  if (finding.effect == Multiple)
    rule.multiple = std::min(std::lcm(rule.multiple, size), job_.script.units);
  run_.progress.set_rule(rule);
  if (finding.effect == Sliced) run_.findings.note_slicing(rule.verdict);
  if (finding.effect != Checked) return;
  const auto verdict =
      static_cast<protocol::Verdict>(std::min(finding.number, static_cast<std::uint64_t>(Differs)));
  if (verdict == None) {
    is_wanted_ = true;
    return run_.findings.take({Unchecked, "loss_changed", finding.text});
  }
  const bool was_asked = asked_.erase(worker) > 0;
  if (!was_asked && verdict == Undecided) can_repeat_ = false;
  if (was_asked) run_.step_times.note_pace(worker, false);
  if (was_asked && open_) open_->answers.emplace_back(worker, run_.out.now() - began_);
  if (verdict == Close) is_wanted_ = true;  // The error may grow, as under a warm-up.
  judge(verdict, finding.text);
}

// A check computes two micro-batches. A worker keeps pace if it is at most three times as slow as
// the trainer.
void SliceCheck::close() {
  const double trained = to_seconds(open_->trained.value_or(run_.out.now() - began_));
  const double checked =
      static_cast<double>(job_.script.checked_batch) / static_cast<double>(job_.script.units);
  for (const auto& [worker, time] : open_->answers)
    run_.step_times.note_pace(worker, to_seconds(time) < 2 * checked * trained);
  open_.reset();
}

void SliceCheck::judge(protocol::Verdict verdict, const std::string& doubt) {
  const protocol::PartRule& rule = run_.progress.rule();
  if (verdict <= rule.verdict) return;
  run_.progress.set_rule({rule.least, rule.multiple, verdict});
  run_.findings.note_check(verdict, doubt);
}

void SliceCheck::note(const Plan& plan) {
  if (slices(plan)) run_.findings.note_slicing(run_.progress.rule().verdict);
}

bool SliceCheck::slices(const Plan& plan) const {
  return plan.shares.size() > 1 && plan.mode != protocol::Mode::Whole &&
         job_.script.checked_batch > 0 &&
         job_.situation.batch.multiple % job_.script.checked_batch != 0;
}

bool SliceCheck::is_due(const Plan& plan, std::uint64_t step) const {
  const std::uint64_t until = run_.progress.loop().until;
  const protocol::Verdict verdict = run_.progress.rule().verdict;
  if (!slices(plan) || verdict == protocol::Verdict::Differs) return false;
  if (verdict == protocol::Verdict::None) return true;
  if (!can_repeat_ || run_.findings.must_wait() || step + kCheckSteps >= until) return false;
  if (is_wanted_ && step >= kPauseGrowth * end_ && run_.roster.behind().empty()) return true;
  if (step < end_ + std::max(end_, kPauseStepsPerWorker * plan.shares.size())) return false;
  double copies = 0;
  for (const auto& [worker, share] : plan.shares)
    copies += run_.links.of(worker).seconds(kReplicaOverModel * job_.situation.float32_bytes);
  return to_seconds(run_.out.now() - began_) >
             std::max(kLeastCheckPause, kPauseOverCopies * copies) &&
         run_.roster.behind().empty();
}

// The main script prints and saves, so it should make the real steps.
void SliceCheck::begin(const Plan& plan, std::span<const Candidate> candidates,
                       std::uint64_t step) {
  const bool is_start = !run_.progress.has_begun() || step == end_;  // of the run or of a phase
  const auto is_current = [&](const Candidate& worker) { return worker.has_weights || is_start; };
  const Candidate& trainer =
      *std::ranges::max_element(candidates, {}, [&](const Candidate& worker) {
        return std::tuple(worker.is_trusted, is_current(worker), worker.id == run_.roster.main(),
                          worker.capacity);
      });
  began_ = run_.out.now();
  end_ = step + kCheckSteps;
  level_.clear();
  is_wanted_ = false;
  if (trainer.capacity < job_.script.units) {
    return judge(protocol::Verdict::Undecided,
                 "the run has not checked that the parts of a batch add up to the whole, because a "
                 "whole batch does not fit into memory");
  }
  open_ = Open{trainer.id};
  for (const Candidate& worker : candidates) {
    if (worker.id == trainer.id || !plan.shares.contains(worker.id)) continue;
    if (is_current(worker)) level_.insert(worker.id);
    asked_.insert(worker.id);
    using enum protocol::Finding::Effect;
    const protocol::PartRule& rule = run_.progress.rule();  // The check's parts must obey it too.
    run_.out.send(worker_node(worker.id), protocol::Finding{.effect = Least, .number = rule.least});
    run_.out.send(worker_node(worker.id),
                  protocol::Finding{.effect = Multiple, .number = rule.multiple});
    run_.out.send(worker_node(worker.id), protocol::Check{step});
  }
}

std::optional<Plan> SliceCheck::plan() const {
  if (!open_) return std::nullopt;
  const sync::StepTime time = run_.step_times.of(open_->trainer).value_or(sync::StepTime{});
  return Plan{.shares = {{open_->trainer, job_.script.units}},
              .is_trial = true,
              .step_seconds = time.of(job_.script.units)};
}

bool SliceCheck::holds_barrier(std::span<const Candidate> candidates, std::uint64_t step) {
  if (!open_) return false;
  const bool must_wait = !run_.options.takes_over || run_.findings.must_wait();
  const Duration passed = run_.out.now() - began_;
  if (step < end_) {
    const auto trainer = std::ranges::find(candidates, open_->trainer, &Candidate::id);
    const bool is_slow = !must_wait && !open_->answers.empty() && step + kCheckSteps == end_ + 1 &&
                         passed > kWarmUp + kVerySlow * open_->answers.front().second;
    if (is_slow || trainer == candidates.end() || trainer->capacity < job_.script.units) close();
    return false;
  }
  if (!open_->trained) open_->trained = passed;
  const bool is_forced = job_.situation.is_forced() || !job_.situation.user.code.empty();
  const Duration patience = must_wait ? kLongestStall : is_forced ? kWaitIfForced : kWarmUp;
  const auto is_busy = [&](WorkerId worker) {
    const Presence* const presence = run_.roster.find(worker);
    return presence != nullptr && presence->is_willing() &&
           (is_running(worker) || presence->report->epoch + 1 < run_.progress.loop().epoch);
  };
  if (passed < 2 * *open_->trained + patience && std::ranges::any_of(level_, is_busy)) return true;
  close();
  return false;
}

}  // namespace paceline::core::lockstep
