#pragma once

#include <cstddef>
#include <cstdint>
#include <vector>

#include "paceline/base/random.h"

namespace paceline::trainers {

// A small integer may be a quantity, or the code of a shop, and nothing in the file says which. So
// the model gets both the number and an input for each integer. It would use needless inputs to
// memorize rows, so the rows must show that the target jumps from one integer to the next.
class IntegerCategories {
 public:
  struct Row {
    double integer = 0;
    double target = 0;        // For a regression.
    double class_number = 0;  // For a classification.
  };

  // The table's columns share a fixed amount of memory.
  explicit IntegerCategories(std::size_t columns);

  void add(const Row& row);
  // Returns Column::integers, which is empty if the column stays a plain number.
  std::vector<double> select(std::size_t max_categories, bool is_regression) const;

 private:
  std::size_t max_sample_;
  std::vector<Row> sample_;  // Uniform (Vitter 1985, algorithm R).
  std::uint64_t rows_ = 0;
  Rng rng_{1};
};

}  // namespace paceline::trainers
