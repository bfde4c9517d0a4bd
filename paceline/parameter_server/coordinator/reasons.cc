#include "paceline/parameter_server/coordinator/reasons.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/verdict.h"
#include "paceline/parameter_server/coordinator/guard/staleness_guard.h"

namespace paceline::parameter_server {

core::Difference missing_script_state() {
  return {"script_state",
          "the checkpoint lacks the newest state of the script, such as its schedulers, its loss "
          "scale and its averaged weights"};
}

void inherit_reasons(const core::RunHistory& history, core::RunStats& stats) {
  if (!history.resume) return;
  const core::Checkpoint& checkpoint = *history.resume;
  core::PushStats saved;
  core::inherit_reasons(checkpoint, saved);
  // A run that has only lost a server keeps its scripts, and they have their state.
  if (history.restores && history.before) {
    std::erase(saved.unchecked, missing_script_state());
  } else if (!checkpoint.optimizer || checkpoint.optimizer_lag > 0) {
    core::add_reason(saved.unchecked, missing_script_state());
  }
  for (core::Difference& reason : saved.differences) {
    // The guard would take this reason for its own, and a resumed run must follow its policy again.
    const bool is_known = std::ranges::count(stats.pushes.differences, reason) > 0;
    if (reason.kind == StalenessGuard::kReturnKind && !is_known)
      reason.kind = cat("earlier_", reason.kind);
    core::add_reason(stats.pushes.differences, std::move(reason));
  }
  for (core::Difference& reason : saved.unchecked)
    core::add_reason(stats.pushes.unchecked, std::move(reason));
  if (stats.edits.empty()) stats.edits = checkpoint.edits;
}

void ReasonRelay::tell(WorkerId worker, Incarnation incarnation) {
  if (stats_.start.empty()) return;  // A C++ model has no verdict.
  collect();
  Told& told = told_[worker];
  if (told.incarnation != incarnation) told = {incarnation};
  while (told.findings < findings_.size())
    out_.send(worker_node(worker), findings_[told.findings++]);
}

void ReasonRelay::collect() {
  using Effect = protocol::Finding::Effect;
  const core::Assessment found = core::assess(stats_);
  for (const core::Difference& reason : found.differences) {
    if (reason.kind != core::kEdit) add(Effect::Difference, reason);
  }
  for (const core::Difference& reason : found.unchecked) {
    if (reason.kind != core::kUncheckedEdit) add(Effect::Unchecked, reason);
  }
  for (const core::Difference& edit : stats_.edits) add(Effect::Note, edit);
}

void ReasonRelay::add(protocol::Finding::Effect effect, const core::Difference& reason) {
  constexpr std::size_t kMaxKind = 64;  // Both are limits of protocol/validate.h, in bytes.
  constexpr std::size_t kMaxText = 2000;
  protocol::Finding finding{effect, reason.kind.substr(0, kMaxKind),
                            reason.text.substr(0, kMaxText)};
  if (std::ranges::count(findings_, finding) == 0) findings_.push_back(std::move(finding));
}

}  // namespace paceline::parameter_server
