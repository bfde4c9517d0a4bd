#include "paceline/core/lockstep/coordinator/findings.h"

#include <algorithm>
#include <numeric>

namespace paceline::core::lockstep {
namespace {

// The position shows these kinds. So they end if the run goes back to an exact replica.
constexpr const char* kMerged = "local_steps";
constexpr const char* kRounded = "compression";
constexpr const char* kLostChange = "lost_change";
constexpr const char* kIncomplete = "incomplete_step";

}  // namespace

void Findings::take(const protocol::Finding& finding) {
  using enum protocol::Finding::Effect;
  protocol::PartRule& rule = stats_.rule;
  const std::uint64_t number = std::max<std::uint64_t>(std::min(finding.number, stats_.units), 1);
  if (finding.effect == Least) rule.least = std::max(rule.least, number);
  if (finding.effect == Multiple)
    rule.multiple = std::min(std::lcm(rule.multiple, number), stats_.units);
  if (finding.effect == NoMerges) harm_of_merges_ = finding;
  if (finding.effect == Checked || finding.effect == NoMerges) return;
  // The summary shows these reasons. They are too common for a warning.
  if (finding.effect == Unchecked)
    return add_reason(stats_.unchecked, {finding.kind, finding.text});
  if (finding.effect == Difference) add({finding.kind, finding.text});
  if (seen_.size() >= kMaxFindings || !seen_.emplace(finding.effect, finding.kind).second) return;
  if (finding.effect == Waits) {
    waits_ = finding.text;
  } else if (!finding.text.empty() && !is_statistical({finding.kind, finding.text})) {
    out_.log(Level::Warning, finding.text);
  }
}

void Findings::inherit(Seen seen) {
  seen_ = std::move(seen);
  std::erase_if(seen_,
                [](const auto& each) { return each.first == protocol::Finding::Effect::Waits; });
}

bool Findings::allow_taking_over() {
  if (waits_ && !waits_->empty()) out_.log(Level::Warning, std::exchange(*waits_, {}));
  return !waits_;
}

void Findings::add(Difference difference) { add_reason(stats_.differences, std::move(difference)); }

void Findings::note(Traffic way) {
  has_merged_ |= way == Traffic::Merges;
  has_rounded_ |= way == Traffic::RoundedGradients;
  if (way == Traffic::Merges && harm_of_merges_)
    take({protocol::Finding::Effect::Difference, harm_of_merges_->kind, harm_of_merges_->text});
}

void Findings::note_lost_change() {
  add({kLostChange,
       "a worker was lost or late, so the model lacks the change that it had not sent yet"});
}

void Findings::judge(const protocol::Position& position) {
  if (position.is_exact) {
    std::erase_if(stats_.differences, [](const Difference& each) {
      return each.kind == kMerged || each.kind == kRounded || each.kind == kLostChange ||
             each.kind == kIncomplete;
    });
  } else {
    if (has_merged_)
      add({kMerged, "the workers have made steps of their own, and merged their models"});
    if (has_rounded_) add({kRounded, "gradients have travelled in 8 or 4 bits"});
    if (std::ranges::all_of(stats_.differences, is_statistical))
      add({kIncomplete, "a step lacked the part of a worker, and could not be repeated"});
  }
}

}  // namespace paceline::core::lockstep
