#pragma once

#include <cstddef>
#include <vector>

#include "paceline/trainers/tabular/schema.h"

namespace paceline::trainers {

// A date gives up to 12 inputs. In a small table, the model uses those without an effect to
// memorize rows. So a cycle such as the week stays only if the target varies with it.
class DateEffects {
 public:
  struct Row {
    double date = 0;
    double target = 0;        // For a regression.
    double class_number = 0;  // For a classification.
  };

  explicit DateEffects(std::size_t columns);  // The table's columns share a fixed amount of memory.

  void add(const Row& row);
  // Returns the useful ones of a column's features. If there are any, the time is among them.
  std::vector<Column> select(std::vector<Column> features, bool is_regression) const;

 private:
  bool has_effect(DatePart part, bool is_regression) const;

  std::size_t max_rows_;
  std::vector<Row> rows_;
};

}  // namespace paceline::trainers
