#include "paceline/core/lockstep/coordinator/retries.h"

#include <algorithm>
#include <string>

#include "paceline/base/text.h"
#include "paceline/protocol/validate.h"

namespace paceline::core::lockstep {
namespace {

// Only the second step shows that the script has survived the code after its first update.
constexpr std::uint64_t kRetrySteps = 2;
// Longest wait for a worker other than the main one, whose machine may be broken.
constexpr Duration kRetryPatience = std::chrono::minutes(1);

}  // namespace

void Retries::take(WorkerId worker, const protocol::Finding& finding) {
  using enum protocol::Finding::Effect;
  if ((finding.effect == Least || finding.effect == Multiple) && !open_.contains(worker))
    old_rule_.reset();
  if (finding.effect != FailedPart) return;
  if (open_.empty()) old_rule_ = run_.progress.rule();
  const Duration patience =
      worker == run_.roster.main() ? run_.options.timeouts.start : kRetryPatience;
  open_[worker] = {finding, run_.roster.at(worker).script.process_id, run_.out.now() + patience};
}

Retries::Outcome Retries::advance() {
  Outcome outcome;
  std::erase_if(open_, [&](const auto& each) { return is_over(each.first, each.second, outcome); });
  if (!open_.empty() || !old_rule_) return outcome;
  outcome.rule = run_.progress.rule();
  outcome.rule->least = old_rule_->least;
  outcome.rule->multiple = old_rule_->multiple;
  old_rule_.reset();
  return outcome;
}

bool Retries::is_over(WorkerId worker, const Retry& retry, Outcome& outcome) {
  if (!run_.machines.is_present(worker)) return true;
  const Presence* const presence = run_.roster.find(worker);
  if (retry.end) {
    if (presence == nullptr || !presence->is_willing()) {
      if (worker != run_.roster.main()) faulty_.insert(worker);
      return true;
    }
    if (presence->report->position.step < *retry.end) return false;
    const protocol::PartRule& rule = run_.progress.rule();
    run_.out.log(Level::Warning, cat("worker ", worker,
                                     " has trained whole batches without its error. From now on, a "
                                     "part of a batch has ",
                                     rule.multiple > 1 ? "a multiple of " : "at least ",
                                     rule.multiple > 1 ? rule.multiple : rule.least, " samples"));
  } else {
    const bool is_main = worker == run_.roster.main();
    const bool is_too_small = is_back(worker) && presence->script.capacity < job_.script.units;
    const bool is_too_late =
        run_.out.now() > retry.deadline || (is_main && run_.progress.step() > retry.error.number);
    if (!is_too_small && !is_too_late) return false;
    if (is_main) leave_unexplained(retry.error, outcome);
  }
  old_rule_.reset();
  return true;
}

// A size that the script has never had is the only evidence left against slicing.
void Retries::leave_unexplained(const protocol::Finding& error, Outcome& outcome) {
  const std::string text = cat("the main script has failed on a part of a batch in step ",
                               error.number, ", and could not repeat it with the whole batch");
  if (error.kind == "new_size") {
    outcome.finding = {protocol::Finding::Effect::Unchecked, "script_error", text};
  } else {
    outcome.failure = cat(text,
                          ". If it works alone, go on with --resume and --split-batches off, "
                          "whose merges change the training");
  }
}

std::optional<WorkerId> Retries::next() const {
  if (open_.contains(run_.roster.main())) return run_.roster.main();
  return open_.empty() ? std::nullopt : std::optional(open_.begin()->first);
}

bool Retries::is_back(WorkerId worker) const {
  const Presence* const presence = run_.roster.find(worker);
  return presence != nullptr && presence->script.process_id != open_.at(worker).failed_process;
}

bool Retries::holds_barrier(std::span<const Candidate> candidates) const {
  if (open_.empty() || faulty_.contains(*next()) || plan(candidates)) return false;
  const Retry& retry = open_.at(*next());
  return run_.progress.step() <= retry.error.number && run_.out.now() <= retry.deadline;
}

std::optional<Plan> Retries::plan(std::span<const Candidate> candidates) const {
  const std::optional<WorkerId> worker = next();
  if (!worker || !is_back(*worker) || std::ranges::count(candidates, *worker, &Candidate::id) == 0)
    return std::nullopt;
  const std::uint64_t units = job_.script.units;
  const sync::StepTime time = run_.step_times.of(*worker).value_or(sync::StepTime{});
  return Plan{.shares = {{*worker, units}}, .is_trial = true, .step_seconds = time.of(units)};
}

void Retries::note(const Plan& plan, std::uint64_t step) {
  for (auto& [worker, retry] : open_) {
    if (retry.end || plan.shares.size() > 1 || !plan.shares.contains(worker) || !is_back(worker))
      continue;
    retry.end = std::max(step, std::min(retry.error.number, protocol::kMaxSteps)) + kRetrySteps;
  }
}

}  // namespace paceline::core::lockstep
