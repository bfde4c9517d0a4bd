#include "paceline/audit/judge.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::audit {
namespace {

using FindingEffect = protocol::Finding::Effect;

constexpr double kSmallError = 0.01;  // Largest relative error with which the run still slices.
constexpr double kClearError = 0.03;  // Minimum relative error that needs no second batch.
constexpr int kMaxRetries = 4;
constexpr const char* kNotCompared =
    "the last audit has not compared the fastest worker with the others, because they are too slow "
    "or too small to make a step without it";
constexpr const char* kNoAudit = "the run could not audit its shared steps, because ";
constexpr const char* kUnconfirmed = "an audit has found a difference, and could not confirm it";
constexpr const char* kHowToSlice =
    "--split-batches on slices the batches anyway, as DDP does, and so changes the training";

std::string change_text(double error) {
  if (!std::isfinite(error)) return "a buffer of the model, or made the gradient infinite";
  return cat("the gradient of an audited batch by ",
             fixed(100 * error, error < kSmallError ? 2 : 1), "%");
}

protocol::Finding rounding_finding(const Comparison& found) {
  const std::string text =
      cat("rounding can explain that sharing has changed ", change_text(found.error),
          ". The audit has compared the workers and the sizes of parts within ",
          fixed(100 * found.limit, 0), "%");
  if (found.evidence == Comparison::Evidence::Swaps)
    return {FindingEffect::Difference, "rounding",
            text + ", and has found that the samples of a batch do not affect each other"};
  return {FindingEffect::Unchecked, "rounding", text + ", and could not rule out a smaller fault"};
}

}  // namespace

std::optional<AuditDecision> AuditJudge::judge(const AuditAttempt& attempt, std::uint64_t step,
                                               bool may_overflow) {
  using enum AuditDecision::Next;
  const std::vector<std::vector<AuditPass>> sets = attempt.complete();
  if (sets.empty()) return std::nullopt;
  const Comparison found = worst_of(sets, may_overflow);
  const Case present = case_of(found, attempt, step);
  note_errors(present, found, attempt);
  const auto go_on = [&](AuditDecision::Next next) {
    return AuditDecision{.next = next, .warning = kUnconfirmed + suspect_steps()};
  };
  switch (present) {
    case Case::NoGradient:
      return judge_no_gradient(attempt.team());
    case Case::Unseeded:
      return give_up("the script draws random numbers for each sample outside PyTorch");
    case Case::Passed:
      return pass(found, attempt);
    case Case::NeedsControls:
      return go_on(Control);
    case Case::NeedsRepeats:
      return go_on(Extend);
    case Case::NeedsRealParts:
      suspicion_ = found;
      return go_on(Enlarge);
    case Case::NeedsSecondBatch:
      ++failures_;
      return go_on(Retry);
    case Case::Failed:
      break;
  }
  return fail(found, attempt.team());
}

Comparison AuditJudge::worst_of(const std::vector<std::vector<AuditPass>>& sets,
                                bool may_overflow) {
  using enum Comparison::Result;
  Comparison found{Mean};
  for (const std::vector<AuditPass>& passes : sets) {
    const Comparison own = compare(passes, largest_norm_, may_overflow);
    if (std::pair(own.result, own.evidence) >= std::pair(found.result, found.evidence)) found = own;
  }
  // The loss is a sum, but the run has already averaged the parts of earlier steps. Those steps
  // were wrong, so the audit fails.
  if (found.result == Sum && stats_.audits.shared) return {PartsDiffer, 1};
  return found;
}

AuditJudge::Case AuditJudge::case_of(const Comparison& found, const AuditAttempt& attempt,
                                     std::uint64_t step) const {
  using enum Comparison::Result;
  const double known_error = attempt.is_large() ? kSmallError : 2 * harmless_error_;
  const bool is_known = stats_.rule.audit_result == protocol::AuditResult::Close &&
                        found.result == PartsDiffer && found.error <= known_error;
  const bool may_be_rounding = attempt.roundoff() > 0 && std::isfinite(found.error);
  const bool may_be_schedule = !suspicion_ || suspicion_->has_schedule;
  // A script may initialise itself from its first batch, or switch a term on during an attempt.
  const bool is_clear = found.result != Unstable && found.error >= kClearError &&
                        (suspicion_ || step > script_.phase.step);
  const bool may_retry = failures_ == 0 && !attempt.team().is_background;

  if (found.result == NoGradient) return Case::NoGradient;
  if (found.result == Unseeded) return Case::Unseeded;
  if (found.result == Mean || found.result == Sum || is_known) return Case::Passed;
  if (found.result == Stateful) return may_retry ? Case::NeedsSecondBatch : Case::Failed;
  if (may_be_rounding && !attempt.has_controls()) return Case::NeedsControls;
  if (may_be_schedule && !attempt.is_extended()) return Case::NeedsRepeats;
  if (found.result == PartsDiffer && !attempt.is_large()) return Case::NeedsRealParts;
  if (!is_clear && may_retry) return Case::NeedsSecondBatch;
  return Case::Failed;
}

// Only passes of the same samples can explain an error. If a late worker cuts the attempt short,
// the error therefore stays, and pass() brings it into the verdict.
void AuditJudge::note_errors(Case present, const Comparison& found, const AuditAttempt& attempt) {
  if (attempt.roundoff() > 0) has_seen_rounding_ = true;
  if (attempt.has_controls()) uncontrolled_error_ = 0;
  if (present == Case::NeedsControls) uncontrolled_error_ = found.error;
  if (!attempt.is_extended()) seen_error_ = std::max(seen_error_, unrepeated_error_);
  unrepeated_error_ = present == Case::NeedsRepeats ? found.error : 0;
  if (present > Case::NeedsRepeats && found.result != Comparison::Result::Unstable)
    seen_error_ = std::max(seen_error_, found.error);
}

AuditDecision AuditJudge::judge_no_gradient(const AuditTeam& team) {
  const std::string why = "the gradients of its batches were missing, zero or not finite";
  AuditDecision decision = team.is_background ? give_up(why) : retry(why);
  decision.warning = kNoAudit + why;
  return decision;
}

AuditDecision AuditJudge::judge_stray_update() {
  if (++failures_ == 1) return {AuditDecision::Next::Retry};
  return refuse("own_gradients",
                "the script changes its weights, or its gradients after backward(), by its part of "
                "the batch or at random",
                "If it scales its gradients, scale the loss instead",
                protocol::AuditResult::Varies);
}

AuditDecision AuditJudge::retry(const std::string& why) {
  return ++retries_ < kMaxRetries ? AuditDecision{AuditDecision::Next::Retry} : give_up(why);
}

AuditDecision AuditJudge::give_up(const std::string& why) {
  return end({.audit_result = protocol::AuditResult::Undecided, .warning = kNoAudit + why});
}

AuditDecision AuditJudge::end(AuditDecision decision) {
  failures_ = retries_ = 0;
  if (suspicion_) harmless_error_ = std::exchange(suspicion_, std::nullopt)->error;
  return decision;
}

AuditDecision AuditJudge::pass(const Comparison& found, const AuditAttempt& attempt) {
  largest_norm_ = std::max(largest_norm_, found.norm);
  const bool is_sum = found.result == Comparison::Result::Sum;
  AuditDecision decision{
      .audit_result = is_sum ? protocol::AuditResult::Sum : protocol::AuditResult::Mean,
      .warning = attempt.is_reference_free() ? kNotCompared : "",
      .limit = found.limit};
  if (found.evidence != Comparison::Evidence::Parts)
    decision.findings.push_back(rounding_finding(found));
  const bool is_clear = seen_error_ >= kClearError;
  const double error =
      std::max(std::exchange(seen_error_, 0), std::exchange(uncontrolled_error_, 0));
  const std::string text =
      cat("sharing has changed ", change_text(error), ", though not for other samples");
  if (is_clear) {
    if (user_.is_exact) return refuse("sliced_loss", text, kHowToSlice);
    const std::string hint = user_.offers_exact ? ". With --exact, each step would stay whole" : "";
    decision.findings.push_back({FindingEffect::Unchecked, "unconfirmed", text});
    decision.findings.push_back({FindingEffect::Note, "unconfirmed", text + hint});
  } else if (error > 0) {
    decision.findings.push_back({FindingEffect::Difference, "rounding", text});
  }
  return end(decision);
}

AuditDecision AuditJudge::fail(const Comparison& found, const AuditTeam& team) {
  if (found.result != Comparison::Result::Unstable) seen_error_ = 0;  // The decision deals with it.
  if (found.result == Comparison::Result::PartsDiffer) return fail_parts(found.error, team);
  if (found.result == Comparison::Result::Stateful) {
    return refuse("carried_state", "the model carries state from one batch to the next",
                  kHowToSlice, protocol::AuditResult::Varies);
  }
  const std::string moves = "the same samples give another gradient in another iteration";
  if (found.result == Comparison::Result::Unstable) {
    // The same samples have given different gradients. One cause is a loop that picks its data by
    // its iteration count. That cannot be the cause once steps were shared, because the first audit
    // would have found it.
    if (!script_.auditing.may_count || stats_.audits.shared) return give_up(moves);
    return refuse(
        "loop_position", moves,
        "If the loop draws noise from a generator of its own, draw it with torch.randn. If it "
        "picks "
        "data by its own counter, let the loader give that data. If it only adds a term in some "
        "steps, count them with paceline.steps(), and give paceline.prepare() "
        "depends_on_iteration_count=False",
        protocol::AuditResult::Varies);
  }
  const std::string text = cat("workers ", team.reference, " and ", found.differing,
                               " get different gradients from the same batch");
  AuditDecision decision =
      refuse("scripts_differ", text, "Look for a value that only one worker's script changes",
             protocol::AuditResult::Varies);
  // Nobody knows which of the scripts is right, and both may have trained whole steps.
  if (!stats_.audits.shared)
    decision.findings.push_back({FindingEffect::Unchecked, "scripts_differ", text});
  return decision;
}

AuditDecision AuditJudge::fail_parts(double error, const AuditTeam& team) {
  const std::uint64_t micro_batches = script_.grain > 1 ? script_.global_batch / script_.grain : 1;
  const std::string text = "slicing has changed " + change_text(error);
  // If each worker can get a micro-batch, whole ones leave nobody idle.
  if (error <= kSmallError && !user_.is_exact && micro_batches <= team.auditors.size()) {
    const std::string hint = user_.offers_exact ? ". With --exact, such batches stay whole" : "";
    return end({.audit_result = protocol::AuditResult::Close,
                .findings = {{FindingEffect::Difference, "small_error", text + hint}}});
  }
  const std::string advice =
      cat("The samples of a batch affect each other, for example through mixup, padding without a "
          "mask, or a loss that is not a mean over samples. ",
          kHowToSlice);
  if (micro_batches == 1 || team.batch.multiple % script_.grain == 0 || user_.must_split)
    return refuse("sliced_loss", text, advice);
  AuditDecision decision{
      AuditDecision::Next::Retry};  // The next attempt tests whole micro-batches.
  decision.findings.push_back({FindingEffect::Multiple, "micro_batches",
                               cat(text, ", so each micro-batch stays whole. ", advice),
                               script_.grain});
  if (stats_.has_sliced)
    decision.findings.push_back({FindingEffect::Difference, "sliced_loss", text + suspect_steps()});
  return end(decision);
}

AuditDecision AuditJudge::refuse(const std::string& kind, const std::string& found,
                                 const std::string& advice, protocol::AuditResult audit_result) {
  AuditDecision decision{.audit_result = audit_result};
  if (!user_.must_split) {
    decision.cause = found;
    decision.advice = advice;
    decision.findings.push_back({FindingEffect::Multiple, kind,
                                 cat(found, ", so each step stays whole. ", advice),
                                 script_.global_batch});
  }
  if (user_.must_split || stats_.audits.shared)
    decision.findings.push_back({FindingEffect::Difference, kind, found + suspect_steps()});
  return end(decision);
}

// People count steps from 1.
std::string AuditJudge::suspect_steps() const {
  const std::optional<protocol::Range>& shared = stats_.audits.shared;
  if (!shared) return "";
  if (user_.must_split) return cat(". The steps from ", shared->begin + 1, " on are in doubt");
  return cat(". Steps ", shared->begin + 1, " to ", shared->begin + shared->count, " are in doubt");
}

}  // namespace paceline::audit
