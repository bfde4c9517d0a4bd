#pragma once

#include <functional>
#include <string>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/trainers/catalog/catalog.h"
#include "paceline/trainers/tabular/schema.h"

namespace paceline::trainers {

struct Prediction {
  std::string file;  // The image's path. Empty for a row of a table or an array.
  float value = 0;   // An index into Schema::labels, or a value in the target's own unit.
  std::vector<float> probabilities = {};  // [classes]
};

// Applies a model to each row of a table, or to each image, and passes the results to `take` in
// the order of the input. Its memory does not grow with the rows. `warn` hears of cells that were
// imputed, and of corrupt image files. Such a file gets no prediction, and causes an error at the
// end.
Status predict(const Schema& schema, const Predictor& model, const std::string& path,
               const CsvFormat& format, const std::function<Status(const Prediction&)>& take,
               const std::function<void(const std::string&)>& warn);

}  // namespace paceline::trainers
