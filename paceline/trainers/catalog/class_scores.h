#pragma once

#include <cstddef>
#include <cstdint>
#include <vector>

#include "paceline/core/gradient_source.h"
#include "paceline/trainers/catalog/data.h"

namespace paceline::trainers {

// Counts a classifier's correct predictions, for each class.
class ClassScores {
 public:
  explicit ClassScores(std::size_t classes) : samples_(classes), correct_(classes) {}

  void add(std::size_t actual, std::size_t predicted) {
    ++samples_[actual];
    if (predicted == actual) ++correct_[actual];
  }

  // Returns the metrics that these samples have. `loss` is the sum over all of them. A class
  // without a sample has the recall NaN.
  core::EvaluationResult result(const Examples& samples, double loss) const;

 private:
  std::vector<std::uint64_t> samples_;
  std::vector<std::uint64_t> correct_;
};

}  // namespace paceline::trainers
