#include "paceline/core/lockstep/coordinator/findings.h"

#include <algorithm>

namespace paceline::core::lockstep {
namespace {

// The position shows these kinds. So they end if the run goes back to an exact replica.
constexpr const char* kMerged = "local_steps";
constexpr const char* kLostChange = "lost_change";
constexpr const char* kIncomplete = "incomplete_step";

}  // namespace

void Findings::take(const protocol::Finding& finding) {
  using enum protocol::Finding::Effect;
  if (finding.effect == NoMerges) harm_of_merges_ = finding;
  if (finding.effect == Sliced) stats_.has_sliced = true;
  if (finding.effect == NoMerges) return;
  // The summary shows these reasons. They are too common for a warning.
  if (finding.effect == Unchecked) {
    add_reason(stats_.unchecked, {finding.kind, finding.text});
    return;
  }
  if (finding.effect == Difference) add({finding.kind, finding.text});
  if (seen_.size() >= kMaxFindings || !seen_.emplace(finding.effect, finding.kind).second) return;
  if (finding.effect == Waits) {
    waits_ = finding.text;
  } else if (!finding.text.empty() && !is_statistical({finding.kind, finding.text})) {
    out_.log(Level::Warning, finding.text);
  }
}

// The next audit covers only its own phase. The user has seen the texts already.
void Findings::begin_phase(const Assessment& so_far) {
  stats_.unchecked = so_far.unchecked;
  stats_.audits = {stats_.audits.passed, stats_.audits.failed};
  stats_.has_sliced = has_merged_ = false;
  waits_.reset();
  harm_of_merges_.reset();
  std::erase_if(seen_,
                [](const auto& key) { return key.first == protocol::Finding::Effect::Waits; });
}

bool Findings::allow_taking_over() {
  if (waits_ && !waits_->empty()) out_.log(Level::Warning, std::exchange(*waits_, {}));
  return !waits_;
}

void Findings::add(Difference difference) { add_reason(stats_.differences, std::move(difference)); }

void Findings::note_merge() {
  has_merged_ = true;
  if (harm_of_merges_)
    take({protocol::Finding::Effect::Difference, harm_of_merges_->kind, harm_of_merges_->text});
}

void Findings::note_lost_change() {
  add({kLostChange,
       "a worker was lost or late, so the model lacks the change that it had not sent yet"});
}

void Findings::judge(const protocol::Position& position) {
  if (position.is_exact) {
    std::erase_if(stats_.differences, [](const Difference& reason) {
      return reason.kind == kMerged || reason.kind == kLostChange || reason.kind == kIncomplete;
    });
  } else {
    if (has_merged_)
      add({kMerged, "the workers have made steps of their own, and merged their models"});
    if (std::ranges::all_of(stats_.differences, is_statistical))
      add({kIncomplete, "a step lacked the part of a worker, and could not be repeated"});
  }
}

}  // namespace paceline::core::lockstep
