#include "paceline/audit/solo.h"

#include <utility>

#include "paceline/base/check.h"

namespace paceline::audit {
namespace {

constexpr WorkerId kOnlyWorker{0};

bool has_passed(protocol::AuditResult result) {
  return protocol::AuditResult::Mean <= result && result <= protocol::AuditResult::Sum;
}

}  // namespace

// The judge hears of no micro-batches, because the parameter server cannot keep them whole.
SoloAudit::SoloAudit(const SoloScript& script)
    : script_(script),
      enrolled_{.global_batch = script.batch.samples, .auditing = {.may_count = script.may_count}},
      judge_(enrolled_, stats_, {.must_split = script.must_split, .offers_exact = false}) {}

void SoloAudit::begin(std::uint64_t step, protocol::AuditResult known) {
  stats_.rule.audit_result = known;
  stats_.audits.shared.reset();
  if (has_passed(known) && step > step_) stats_.audits.shared = {step_, step - step_};
  step_ = step;
  begin_attempt();
}

void SoloAudit::take(const protocol::Sketch& sketch) {
  if (!attempt_ || attempt_->take(kOnlyWorker, sketch) == 0) return;
  std::erase_if(open_.tasks, [&](const auto& task) { return task.index == sketch.task; });
}

std::optional<protocol::Audit> SoloAudit::advance() {
  while (attempt_ && open_.tasks.empty()) {
    std::optional<AuditDecision> decision = judge_.judge(*attempt_, step_, script_.may_overflow);
    PACELINE_CHECK(decision.has_value(), "an attempt without open passes is complete");
    decision_ = std::move(*decision);
    follow(decision_.next);
  }
  return attempt_ ? std::optional(open_) : std::nullopt;
}

void SoloAudit::begin_attempt() {
  const AuditTeam team{.reference = kOnlyWorker,
                       .auditors = {{kOnlyWorker}},
                       .capacity = script_.capacity,
                       .batch = script_.batch,
                       .can_add_dry_runs = true,
                       .audits_alone = true};
  attempt_.emplace(open_.number + 1, team, is_large_ || judge_.wants_large_parts());
  attempt_->repeat_reference();
  open_ = attempt_->next_orders().at(kOnlyWorker);
}

void SoloAudit::follow(AuditDecision::Next next) {
  using enum AuditDecision::Next;
  if (next == End) return attempt_.reset();
  if (next == Retry) return begin_attempt();
  if (next == Control) attempt_->add_controls();
  if (next == Extend) attempt_->extend();
  if (next == Enlarge) attempt_->enlarge();
  if (next == Enlarge) attempt_->repeat_reference();
  open_ = attempt_->next_orders().at(kOnlyWorker);
}

}  // namespace paceline::audit
