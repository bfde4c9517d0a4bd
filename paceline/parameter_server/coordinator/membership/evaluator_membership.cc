#include "paceline/parameter_server/coordinator/membership/evaluator_membership.h"

#include <utility>

namespace paceline::parameter_server {

void EvaluatorMembership::take(const protocol::Join& join) {
  if (join.process_id == 0) return;
  if (!run_.admission.admit_evaluator(join)) return;
  if (stages_.shutdown()) stages_.shutdown()->evaluator_joined();
  if (run_.options.evaluation.keeps_best()) stages_.try_start();
}

void EvaluatorMembership::take(const protocol::Evaluated& evaluated, const Payload& weights) {
  const std::optional<core::EvaluationStats> evaluation = run_.evaluations.answered(evaluated);
  if (!evaluation) return;
  run_.best.take(*evaluation, weights);
  if (run_.metrics.evaluated(*evaluation) && run_.options.evaluation.stop_at_target) {
    stages_.end({ExitCode::Ok, "the target accuracy is reached"});
  }
  if (run_.best.is_out_of_patience()) stages_.training()->stop_early();
}

void EvaluatorMembership::repeat_questions() {
  if (!run_.roster.evaluator().in) return;
  for (const auto& question : run_.evaluations.open()) run_.out.send(kEvaluator, question);
}

void EvaluatorMembership::died(const core::ProcessDied& died) {
  if (run_.roster.evaluator().in) return remove(core::failure_of(died), died.returns);
  run_.failures.explain(core::failure_of(died));
  run_.roster.evaluator().is_gone = !died.returns;
}

void EvaluatorMembership::remove(core::Failure failure, bool returns) {
  run_.roster.evaluator().in = false;
  run_.roster.evaluator().is_gone = !returns;
  run_.evaluations.forget();
  run_.failures.note(std::move(failure));
  if (stages_.shutdown()) stages_.shutdown()->evaluator_left();
}

void EvaluatorMembership::remove_if_silent() {
  if (!run_.detector.is_evaluator_silent()) return;
  run_.out.emit(core::Disconnect{kEvaluator});
  remove(core::failure_of(kEvaluator, core::FailureCause::Silence, "was silent"));
}

}  // namespace paceline::parameter_server
