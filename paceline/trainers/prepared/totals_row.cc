#include "paceline/trainers/prepared/totals_row.h"

#include <algorithm>
#include <cmath>

namespace paceline::trainers {

void TotalsRowCheck::add(const ChainedRows& rows, double target) {
  constexpr double kRounding = 1e-3;  // A spreadsheet adds the values before it rounds them.
  constexpr double kMinFactor = 3;
  if (rows.file() != file_) {
    if (place_) return;
    *this = {};
    file_ = rows.file();
  }
  const double magnitude = std::abs(target);
  const bool is_sum =
      magnitude > kMinFactor * max_magnitude_ && std::abs(target - sum_) <= kRounding * magnitude;
  place_ = is_sum ? std::optional(rows.place()) : std::nullopt;
  sum_ += target;
  max_magnitude_ = std::max(max_magnitude_, magnitude);
}

Status TotalsRowCheck::result() const {
  if (!place_) return {};
  return fail(Code::Corruption, "this row's target is the sum of all targets above it",
              "delete the row of totals", *place_);
}

}  // namespace paceline::trainers
