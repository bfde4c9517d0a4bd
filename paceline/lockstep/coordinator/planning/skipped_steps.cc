#include "paceline/lockstep/coordinator/planning/skipped_steps.h"

#include <algorithm>
#include <vector>

#include "paceline/base/text.h"

namespace paceline::core::lockstep {
namespace {

constexpr const char* kSkippedSteps = "skipped_steps";

bool is_about_skips(const Difference& reason) { return reason.kind == kSkippedSteps; }

std::string list_some(std::vector<std::string> texts) {
  constexpr std::size_t kMaxNamedWorkers = 4;
  if (texts.size() > kMaxNamedWorkers) {
    texts[kMaxNamedWorkers - 1] =
        cat(texts.size() - kMaxNamedWorkers + 1, " more workers did likewise");
    texts.resize(kMaxNamedWorkers);
  }
  return join(texts, "; ");
}

}  // namespace

SkippedSteps::SkippedSteps(Metrics& metrics)
    : metrics_(metrics),
      has_older_doubt_(std::ranges::any_of(metrics.stats().lockstep->unchecked, is_about_skips)) {}

bool SkippedSteps::take(WorkerId worker, const protocol::Finding& finding) {
  has_sign_of_count_ |=
      finding.effect == protocol::Finding::Effect::Waits && finding.kind == "own_count";
  divides_iterations_ |= finding.kind == "loop_iterations";
  const bool is_skip = finding.kind == kSkippedSteps;
  // A worker sends its findings again on each new link.
  if (is_skip && entries_[worker].text != finding.text) entries_[worker] = {finding.text};
  publish();
  return is_skip;
}

void SkippedSteps::note_agreement(WorkerId worker) {
  if (entries_.contains(worker)) entries_[worker].agrees = true;
  publish();
}

void SkippedSteps::note_changing_loss() {
  has_sign_of_count_ = has_changing_loss_ = true;
  publish();
}

bool SkippedSteps::needs_audit(WorkerId worker) const {
  return !has_sign_of_count_ && entries_.contains(worker) && !entries_.at(worker).agrees;
}

void SkippedSteps::publish() {
  if (divides_iterations_ && has_changing_loss_) {
    metrics_.add_unchecked({"own_count",
                            "the loss changes with the iteration, and each worker has run only its "
                            "own micro-batches. With --exact, each worker runs all iterations"});
  }
  if (entries_.empty() || has_older_doubt_) return;
  std::vector<std::string> agreed;
  std::vector<std::string> doubted;
  for (const auto& [worker, entry] : entries_) {
    (entry.agrees && !has_sign_of_count_ ? agreed : doubted)
        .push_back(cat("worker ", worker, " has ", entry.text));
  }
  metrics_.drop_differences(is_about_skips);
  metrics_.drop_unchecked(is_about_skips);
  if (!agreed.empty()) {
    const std::string text = ". A later audit has found the same gradient as on the main worker";
    metrics_.add_difference({kSkippedSteps, list_some(agreed) + text});
  }
  if (doubted.empty()) return;
  const char* const why = has_sign_of_count_ ? "the loop may depend on its own count of steps"
                                             : "no later audit has shown that this does no harm";
  const char* const fix =
      "Use paceline.steps() for limits and schedules. A call of paceline.prepare() can then take "
      "depends_on_iteration_count=False";
  metrics_.add_unchecked({kSkippedSteps, cat(list_some(doubted), ", and ", why, ". ", fix)});
}

}  // namespace paceline::core::lockstep
