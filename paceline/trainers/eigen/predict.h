#pragma once

#include <string>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/core/checkpoint.h"
#include "paceline/trainers/tabular/schema.h"

namespace paceline::train {

struct Predictions {
  Schema schema;
  // [rows] An index into schema.labels, or a value in the target's own unit.
  std::vector<float> values;
};

// Applies a model that was trained on a table to each row of a CSV or .npy file. It finds a CSV
// file's features by their names, and ignores all other columns. An array has either the features
// alone, or the columns of the training file.
Result<Predictions> predict(const core::Checkpoint& model, const std::string& path);

}  // namespace paceline::train
