#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <unordered_map>
#include <vector>

#include "paceline/base/random.h"
#include "paceline/base/result.h"
#include "paceline/trainers/tabular/cells.h"
#include "paceline/trainers/tabular/encoder.h"
#include "paceline/trainers/tabular/schema.h"

// A profile sees each cell of a column once, in bounded memory, and then decides what the column
// is. All guesses about columns are here. They use only exact arithmetic and square roots, so all
// machines derive the same schema from a file.
namespace paceline::trainers {

// A value is an outlier if it is `reach` times as far from the median as `share` of the others are.
struct OutlierRule {
  double share = 1;
  double reach = 1;
  bool counts_repeats =
      true;  // If false, a marker such as -9999 is an outlier however often it occurs.
};

// Keeps a uniform sample of a column's numbers (Vitter 1985, algorithm R).
class NumberProfile {
 public:
  explicit NumberProfile(std::size_t max_sample) : max_sample_(max_sample) {}

  void add(double number);

  std::uint64_t count() const { return count_; }
  bool is_constant() const { return min_ == max_; }
  bool has_only_integers() const { return has_only_integers_; }
  // Returns whether the numbers look like row numbers, also after rows were shuffled or deleted.
  bool is_counter() const;
  // Sets the column's mean and scale, and with a rule also its bounds. It needs one number or more.
  void measure(Column& column, const OutlierRule* rule) const;

 private:
  std::size_t max_sample_;
  std::vector<double> sample_;
  Rng rng_{1};
  std::uint64_t count_ = 0;
  double min_ = 0;
  double max_ = 0;
  bool has_only_integers_ = true;
  bool is_increasing_ = true;
};

// Counts the frequent values of a column. If there are too many values, it forgets the rarer half.
class ValueCounts {
 public:
  explicit ValueCounts(std::size_t max_values) : max_values_(max_values) {}

  void add(std::string value, std::uint64_t count = 1);

  bool is_complete() const { return is_complete_; }
  const std::unordered_map<std::string, std::uint64_t>& counts() const { return counts_; }

 private:
  std::size_t max_values_;
  std::unordered_map<std::string, std::uint64_t> counts_;
  bool is_complete_ = true;
};

enum class ColumnType : std::uint8_t { Auto, Numeric, Categorical };

struct ProfileOptions {
  std::size_t columns = 1;  // The table's columns share a fixed amount of memory.
  std::size_t max_categories = 100;
  bool clips_outliers = true;
};

class FeatureProfile {
 public:
  FeatureProfile(Column column, ColumnType type, const ProfileOptions& options);

  // The current row must be a training row.
  void add(const RowReader& rows, const CellReader& cells);

  struct Decision {
    std::optional<Column> column;  // Empty if the column is left out.
    ColumnNote note;
  };
  Decision decide() const;

 private:
  struct FrequentNumber {
    double number;
    std::string category;
    std::uint64_t count;
  };

  void count_number(const RowReader& rows, const Cell& cell);
  Decision as_numeric() const;
  Decision as_categorical() const;
  Decision left_out(std::string reason) const;

  Column column_;
  ColumnType type_;
  ProfileOptions options_;
  std::uint64_t missing_ = 0;
  CellCount texts_;
  NumberProfile numbers_;
  ValueCounts values_;  // The texts, and also the numbers of a categorical column.
  // The distinct numbers while they are few, as in a column with 2, 3, 4 and "more".
  std::optional<std::vector<FrequentNumber>> few_numbers_{std::in_place};
};

class TargetProfile {
 public:
  // A numeric target means a regression, and a categorical one a classification.
  TargetProfile(Column column, ColumnType type, const ProfileOptions& options);

  // The labels come from all rows, and the statistics from the training rows alone.
  void add(const RowReader& rows, std::size_t position, const Cell& cell, bool is_training);
  // Sets the schema's target and labels.
  Result<ColumnNote> decide(Schema& schema) const;

 private:
  bool is_numeric() const;
  bool has_class_numbers() const;

  Column column_;
  ColumnType type_;
  bool clips_outliers_;
  NumberProfile numbers_;
  CellCount texts_;
  ValueCounts labels_;
};

}  // namespace paceline::trainers
