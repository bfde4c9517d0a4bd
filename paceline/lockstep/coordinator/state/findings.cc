#include "paceline/lockstep/coordinator/state/findings.h"

#include <algorithm>

namespace paceline::lockstep {
namespace {

// These kinds of difference are derived from the replica's position. They are withdrawn if the run
// goes back to an exact replica.
constexpr const char* kMerged = "local_steps";
constexpr const char* kIncomplete = "incomplete_step";

}  // namespace

void Findings::take(const protocol::Finding& finding) {
  using enum protocol::Finding::Effect;
  if (finding.effect == Sliced) metrics_.note_sliced();
  if (finding.effect == NoServers) suits_servers_ = false;
  if (finding.kind == kStopped) is_stopped_ = true;
  if (finding.effect == NoMerges || finding.effect == NoServers) return;
  // The summary shows these reasons. They are too common for a warning.
  if (finding.effect == Unchecked) return metrics_.add_unchecked({finding.kind, finding.text});
  if (finding.effect == Difference) metrics_.add_difference({finding.kind, finding.text});
  if (finding.effect == Multiple && finding.text.empty()) return;  // It must not hide a later text.
  if (seen_.size() >= core::kMaxFindings || !seen_.emplace(finding.effect, finding.kind).second)
    return;
  if (finding.effect == Waits) {
    waits_ = finding.text;
  } else if (!finding.text.empty() && !core::is_statistical({finding.kind, finding.text})) {
    out_.log(core::Level::Warning, finding.text);
  }
}

void Findings::warn_once(const std::string& text) {
  if (warnings_.insert(text).second) out_.log(core::Level::Warning, text);
}

// The user has seen the texts already.
void Findings::begin_phase() {
  has_merged_ = false;
  waits_.reset();
  std::erase_if(seen_,
                [](const auto& key) { return key.first == protocol::Finding::Effect::Waits; });
}

bool Findings::allow_taking_over() {
  if (waits_ && !waits_->empty()) out_.log(core::Level::Warning, std::exchange(*waits_, {}));
  return !waits_;
}

void Findings::note_merge() { has_merged_ = true; }

void Findings::note_lost_change() {
  metrics_.add_difference(
      {kLostChange,
       "a worker was lost or late, so the model lacks the change that it had not sent yet"});
}

void Findings::note_rounded_gradient() {
  metrics_.add_difference(
      {"bfloat16",
       "the script computes in bfloat16, so its gradients have travelled between "
       "the hosts in that type. With --exact, they keep all bits"});
}

void Findings::judge(const protocol::Position& position) {
  if (position.is_exact) {
    metrics_.drop_differences([](const core::Difference& reason) {
      return reason.kind == kMerged || reason.kind == kLostChange || reason.kind == kIncomplete;
    });
  } else {
    if (has_merged_)
      metrics_.add_difference(
          {kMerged, "the workers have made steps of their own, and merged their models"});
    if (std::ranges::all_of(metrics_.stats().lockstep->differences, core::is_statistical))
      metrics_.add_difference(
          {kIncomplete,
           "a step has counted without the samples of a worker, because it could not be repeated"});
  }
}

}  // namespace paceline::lockstep
