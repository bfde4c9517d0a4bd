#pragma once

#include <cstddef>
#include <optional>
#include <string>

#include "paceline/base/result.h"
#include "paceline/trainers/prepared/chained_rows.h"

namespace paceline::trainers {

// A spreadsheet may end with a row of totals, whose target would dominate a regression's loss.
// This class finds a file whose last target is the sum of its other targets, and far above them.
class TotalsRowCheck {
 public:
  void add(const ChainedRows& rows, double target);  // For each row with a numeric target.
  Status result() const;

 private:
  std::size_t file_ = 0;
  double sum_ = 0;
  double max_magnitude_ = 0;
  std::optional<std::string> place_;  // Of the last row, if its target is the sum.
};

}  // namespace paceline::trainers
