#include "paceline/core/lockstep/coordinator/slice_check.h"

#include <algorithm>
#include <tuple>
#include <utility>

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

SliceCheck::SliceCheck(const protocol::Enroll& script, const Situation& situation, Members& members,
                       Findings& findings, Outbox& out, RunStats& stats)
    : script_(script),
      situation_(situation),
      members_(members),
      findings_(findings),
      out_(out),
      stats_(stats),
      began_(out.now()),
      end_(stats.version) {}

// A script that cannot be checked says so before anybody asks. Without a verdict, a worker asks for
// another check.
void SliceCheck::take(WorkerId worker, const protocol::Finding& finding) {
  using enum protocol::Verdict;
  if (finding.effect == protocol::Finding::Effect::Sliced) note_slicing();
  if (finding.effect != protocol::Finding::Effect::Checked) return;
  const auto verdict =
      static_cast<protocol::Verdict>(std::min(finding.number, static_cast<std::uint64_t>(Differs)));
  if (verdict == None) {
    is_wanted_ = true;
    return findings_.take({protocol::Finding::Effect::Unchecked, "loss_changed", finding.text});
  }
  const bool was_asked = std::exchange(members_.find(worker)->is_checking, false);
  if (!was_asked && verdict == Undecided) can_repeat_ = false;
  if (was_asked && open_ && !open_->answered) open_->answered = out_.now() - began_;
  if (was_asked)
    members_.find(worker)->keeps_pace =
        open_ && !open_->trained && script_.checked_batch == script_.units;
  if (verdict == Close) is_wanted_ = true;  // The error may grow, as under a warm-up.
  judge(verdict, finding.text);
}

void SliceCheck::judge(protocol::Verdict verdict, const std::string& doubt) {
  SplitStats& split = *stats_.split;
  if (verdict <= split.rule.verdict) return;
  split.rule.verdict = verdict;
  split.doubt = doubt;
  report_doubt();
}

void SliceCheck::note(const Plan& plan) {
  if (slices(plan)) note_slicing();
}

void SliceCheck::note_slicing() {
  if (!std::exchange(stats_.split->has_sliced, true)) report_doubt();
}

void SliceCheck::report_doubt() {
  const SplitStats& split = *stats_.split;
  if (!split.has_sliced || split.doubt.empty()) return;
  if (split.rule.verdict == protocol::Verdict::Close)
    return findings_.add({"small_error", split.doubt});
  const bool differs = split.rule.verdict == protocol::Verdict::Differs;
  if (differs) return findings_.add({"sliced_loss", split.doubt});
  findings_.take({protocol::Finding::Effect::Unchecked, "slicing", split.doubt});
}

bool SliceCheck::slices(const Plan& plan) const {
  return plan.shares.size() > 1 && plan.mode != protocol::Mode::Whole &&
         script_.checked_batch > 0 && situation_.batch.multiple % script_.checked_batch != 0;
}

bool SliceCheck::is_due(const Plan& plan, std::uint64_t step, std::uint64_t until) const {
  const protocol::Verdict verdict = stats_.split->rule.verdict;
  if (!slices(plan) || verdict == protocol::Verdict::Differs) return false;
  if (verdict == protocol::Verdict::None) return true;
  if (!can_repeat_ || findings_.must_wait() || step + kCheckSteps >= until) return false;
  if (is_wanted_ && step >= kPauseGrowth * end_ && members_.behind().empty()) return true;
  if (step < end_ + std::max(end_, kPauseStepsPerWorker * plan.shares.size())) return false;
  double copies = 0;
  for (const auto& [worker, share] : plan.shares)
    copies += members_.link(worker).seconds(kReplicaOverModel * situation_.float32_bytes);
  return to_seconds(out_.now() - began_) > std::max(kLeastCheckPause, kPauseOverCopies * copies) &&
         members_.behind().empty();
}

// The main script prints and saves, so it should make the real steps.
void SliceCheck::begin(const Plan& plan, std::span<const Candidate> candidates,
                       std::uint64_t step) {
  const bool is_start = !stats_.training || step == end_;  // of the run or of a phase
  const auto is_current = [&](const Candidate& each) { return each.has_weights || is_start; };
  const Candidate& trainer = *std::ranges::max_element(candidates, {}, [&](const Candidate& each) {
    return std::tuple(each.is_trusted, is_current(each), each.id == members_.main(), each.capacity);
  });
  began_ = out_.now();
  end_ = step + kCheckSteps;
  level_.clear();
  is_wanted_ = false;
  if (trainer.capacity < script_.units) {
    return judge(protocol::Verdict::Undecided,
                 "the run has not checked that the parts of a batch add up to the whole, because a "
                 "whole batch does not fit into memory");
  }
  open_ = Open{trainer.id};
  for (const Candidate& each : candidates) {
    if (each.id == trainer.id || !plan.shares.contains(each.id)) continue;
    if (is_current(each)) level_.insert(each.id);
    members_.find(each.id)->is_checking = true;
    using enum protocol::Finding::Effect;
    const protocol::PartRule& rule = stats_.split->rule;  // The check's parts must obey it too.
    out_.send(worker_node(each.id), protocol::Finding{.effect = Least, .number = rule.least});
    out_.send(worker_node(each.id), protocol::Finding{.effect = Multiple, .number = rule.multiple});
    out_.send(worker_node(each.id), protocol::Check{step});
  }
}

std::optional<Plan> SliceCheck::plan() const {
  if (!open_) return std::nullopt;
  const sync::StepTime time = members_.step_time(open_->trainer).value_or(sync::StepTime{});
  return Plan{.shares = {{open_->trainer, script_.units}},
              .is_trial = true,
              .step_seconds = time.of(script_.units)};
}

bool SliceCheck::holds_barrier(std::span<const Candidate> candidates, std::uint64_t step,
                               std::uint64_t epoch, bool must_wait) {
  if (!open_) return false;
  const Duration passed = out_.now() - began_;
  if (step < end_) {
    const auto trainer = std::ranges::find(candidates, open_->trainer, &Candidate::id);
    const bool is_slow = !must_wait && open_->answered && step + kCheckSteps == end_ + 1 &&
                         passed > kWarmUp + kVerySlow * *open_->answered;
    if (is_slow || trainer == candidates.end() || trainer->capacity < script_.units) open_.reset();
    return false;
  }
  if (!open_->trained) open_->trained = passed;
  const bool is_forced = situation_.is_forced() || !situation_.code.empty();
  const Duration patience = must_wait ? kLongestStall : is_forced ? kWaitIfForced : kWarmUp;
  const auto is_busy = [&](WorkerId worker) {
    const Presence* const presence = members_.find(worker);
    return presence != nullptr && presence->is_willing() &&
           (presence->is_checking || presence->report->epoch + 1 < epoch);
  };
  if (passed < 2 * *open_->trained + patience && std::ranges::any_of(level_, is_busy)) return true;
  open_.reset();
  return false;
}

bool SliceCheck::is_running() const {
  return std::ranges::any_of(members_.present(),
                             [&](WorkerId worker) { return members_.find(worker)->is_checking; });
}

bool SliceCheck::cancel() {
  const bool was_running = is_running();
  for (const WorkerId worker : members_.present()) members_.find(worker)->is_checking = false;
  return was_running;
}

}  // namespace paceline::core::lockstep
