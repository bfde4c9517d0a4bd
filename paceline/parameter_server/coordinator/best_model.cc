#include "paceline/parameter_server/coordinator/best_model.h"

#include <cmath>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::parameter_server {

BestModel::BestModel(const CoordinatorOptions& options, core::Outbox& out, const Roster& roster,
                     core::SavedProgress& saved)
    : options_(options),
      out_(out),
      roster_(roster),
      saved_(saved),
      loss_(options.history.best_loss) {
  saved_.best_loss = loss_;
}

void BestModel::take(const core::EvaluationStats& evaluation, const Payload& weights) {
  if (!options_.evaluation.keeps_best() || !evaluation.loss) return;
  if (size_of(weights) != roster_.parameter_count() * sizeof(float)) return;
  const double loss = *evaluation.loss;
  if (!std::isfinite(loss) || (loss_ && loss >= *loss_)) {
    ++evaluations_since_best_;
    return;
  }
  loss_ = loss;
  evaluations_since_best_ = 0;
  waiting_ = core::Checkpoint{.shards = {{roster_.parameter_count(), weights}},
                              .tensors = roster_.tensors(),
                              .inputs = roster_.inputs(),
                              .seed = options_.seed,
                              .dataset_size = roster_.dataset_size(),
                              .version = evaluation.version,
                              .samples = evaluation.samples,
                              .evaluation = evaluation};
  if (!writing_) flush();
}

bool BestModel::is_out_of_patience() const {
  return options_.evaluation.keeps_best() &&
         evaluations_since_best_ >= options_.evaluation.patience;
}

void BestModel::written(const core::Saved& saved) {
  const std::optional<double> loss = std::exchange(writing_, std::nullopt);
  if (saved.problem.empty()) {
    saved_.raise_to({.best_loss = loss});
  } else {
    out_.log(core::Level::Warning, cat("the best model was not saved: ", saved.problem));
  }
  flush();
}

void BestModel::flush() {
  if (!waiting_) return;
  writing_ = loss_;
  out_.emit(core::Save{core::Save::When::Best, *std::exchange(waiting_, std::nullopt)});
}

}  // namespace paceline::parameter_server
