#pragma once

#include <optional>
#include <string>

#include "paceline/monitoring/report/summary.h"

// A score alone can mislead. An accuracy of 99% is worthless if 99% of the samples have one class.
// These functions compare a model's scores with its data, in the summary and in its text.
namespace paceline::monitoring {

// Returns the summary's fields from `baseline_accuracy` to `classes`. `evaluation` may be null.
Json scores_json(const std::optional<DataFacts>& data, const core::EvaluationStats* evaluation);

// The functions below read a summary. They return an empty text if it has nothing to say.

std::string baseline_text(const Json& summary);  // "accuracy 99.00% (always predicting ...)"
// Returns "'yes' 12.0% · 'no' 99.8%", with the rarest class first, if the classes are imbalanced.
std::string recall_text(const Json& summary);
std::string best_model_text(const Json& summary);  // "at epoch 2.0 (18000 samples); ..."
std::string baseline_warning(const Json& summary);

}  // namespace paceline::monitoring
