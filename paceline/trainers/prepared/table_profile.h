#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/store/run_spec.h"
#include "paceline/trainers/prepared/chained_rows.h"
#include "paceline/trainers/prepared/conversion.h"
#include "paceline/trainers/prepared/date_effects.h"
#include "paceline/trainers/prepared/row_counter.h"
#include "paceline/trainers/prepared/totals_row.h"
#include "paceline/trainers/tabular/integer_categories.h"

namespace paceline::trainers {

// Sees each row of a table once, and then decides the schema.
class TableProfile {
 public:
  // `data` must outlive the profile. Its columns must exist in `rows`.
  TableProfile(const store::RunSpec::Data& data, const RowReader& rows, Column target);

  // Has no features and no labels yet, but suffices to open further files.
  const Schema& schema() const { return schema_; }

  // The row's target is at `position` of `targets`.
  void add(const ChainedRows& rows, const RowReader& targets, std::size_t position,
           const Input& input, Split split);
  // Returns the schema and its notes.
  Result<Manifest> decide() const;
  Status check_totals() const;

 private:
  struct Feature {
    std::size_t position;
    FeatureProfile profile;
    DateEffects date_effects;
    IntegerCategories integers;
  };

  std::vector<FeatureProfile::Decision> decide_features(bool is_regression) const;
  void add_integer_categories(std::span<FeatureProfile::Decision> decisions,
                              bool is_regression) const;
  Status check_markers(const Schema& schema,
                       std::span<const FeatureProfile::Decision> decisions) const;

  const store::RunSpec::Data& data_;
  bool has_default_markers_;
  Schema schema_;
  CellReader cells_;
  TargetProfile target_;
  TargetProfile target_with_na_;  // Among class names, NA is one more, such as North America.
  TargetSequence sequence_;
  std::uint64_t rows_ = 0;
  TotalsRowCheck totals_;
  TotalsRowCheck validation_totals_;
  std::vector<Feature> features_;
  std::vector<ColumnNote> unused_;
};

}  // namespace paceline::trainers
