#include "paceline/parameter_server/coordinator/best_model.h"

#include <cmath>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::core::ps {

void BestModel::take(const EvaluationStats& evaluation, const Payload& weights) {
  if (!options_.evaluation.keeps_best() || !evaluation.loss) return;
  if (size_of(weights) != roster_.parameter_count() * sizeof(float)) return;
  const double loss = *evaluation.loss;
  if (!std::isfinite(loss) || (loss_ && loss >= *loss_)) {
    ++evaluations_since_best_;
    return;
  }
  loss_ = loss;
  evaluations_since_best_ = 0;
  waiting_ = Checkpoint{.shards = {{roster_.parameter_count(), weights}},
                        .tensors = roster_.tensors(),
                        .inputs = roster_.inputs(),
                        .seed = options_.seed,
                        .dataset_size = roster_.dataset_size(),
                        .version = evaluation.version,
                        .samples = evaluation.samples,
                        .evaluation = evaluation};
  if (!is_writing_) flush();
}

bool BestModel::is_out_of_patience() const {
  return options_.evaluation.keeps_best() &&
         evaluations_since_best_ >= options_.evaluation.patience;
}

void BestModel::written(const Saved& saved) {
  is_writing_ = false;
  if (!saved.problem.empty())
    out_.log(Level::Warning, cat("the best model was not saved: ", saved.problem));
  flush();
}

void BestModel::flush() {
  if (!waiting_) return;
  is_writing_ = true;
  out_.emit(Save{Save::When::Best, *std::exchange(waiting_, std::nullopt)});
}

}  // namespace paceline::core::ps
