#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <set>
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
// Repeats do not count, so a marker such as -9999 is an outlier however often it occurs.
struct OutlierRule {
  double share = 1;
  double reach = 1;
};

// Keeps a uniform sample of a column's numbers (Vitter 1985, algorithm R).
class NumberProfile {
 public:
  explicit NumberProfile(std::size_t max_sample) : max_sample_(max_sample) {}

  void add(double number);

  std::uint64_t count() const { return count_; }
  bool is_constant() const { return min_ == max_; }
  bool has_only_integers() const { return has_only_integers_; }
  double min() const { return min_; }
  double max() const { return max_; }
  bool is_sorted() const { return !has_risen_ || !has_fallen_; }
  bool are_distinct() const;  // As far as the sample shows.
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
  double last_ = 0;
  bool has_risen_ = false;
  bool has_fallen_ = false;
};

// Turns a column's dates into features.
class DateProfile {
 public:
  explicit DateProfile(std::size_t max_sample)
      : parts_(kDateParts.size(), NumberProfile(max_sample)) {}

  void add(double date);

  std::uint64_t count() const { return parts_.front().count(); }
  // Returns a feature for each part that varies. The first one is DatePart::Time.
  std::vector<Column> features(const Column& column, const OutlierRule* rule) const;

 private:
  std::vector<NumberProfile> parts_;  // In the order of DatePart.
  std::set<std::string> weekdays_;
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
  std::size_t max_categories = 10'000;
  bool clips_outliers = true;
};

class FeatureProfile {
 public:
  FeatureProfile(Column column, ColumnType type, const ProfileOptions& options);

  // The current row must be a training row.
  void add(const RowReader& rows, const CellReader& cells);
  // Takes any other row. It only helps to recognize row numbers, which would have gaps without it.
  void add_unused(const RowReader& rows);

  struct Decision {
    std::vector<Column> features;  // Empty if the column is left out.
    ColumnNote note;
  };
  Decision decide(bool is_sorted_by_target) const;

 private:
  struct FrequentNumber {
    double number;
    std::string category;
    std::uint64_t count;
  };

  void count_number(const RowReader& rows, const Cell& cell);
  bool numbers_the_rows(bool is_sorted_by_target) const;
  Decision as_numeric() const;
  Decision as_dates() const;
  Decision as_categorical() const;
  Decision left_out(std::string reason) const;

  Column column_;
  ColumnType type_;
  ProfileOptions options_;
  std::uint64_t missing_ = 0;
  CellCount texts_;
  NumberProfile numbers_;
  NumberProfile unused_numbers_{0};
  DateProfile dates_;   // The texts that are dates.
  ValueCounts values_;  // The texts, and also the numbers of a categorical column.
  // The distinct numbers while they are few, as in a column with 2, 3, 4 and "more".
  std::optional<std::vector<FrequentNumber>> few_numbers_{std::in_place};
};

class TargetProfile {
 public:
  // A numeric target means a regression, and a categorical one a classification.
  TargetProfile(Column column, ColumnType type);

  // The labels come from all rows, and the statistics from the training rows alone.
  void add(const RowReader& rows, std::size_t position, const Cell& cell, bool is_training);
  // Sets the schema's target and labels.
  Result<ColumnNote> decide(Schema& schema) const;
  // Returns whether the training rows are in the order of their targets, or grouped by class.
  bool is_sorted() const;

 private:
  bool is_numeric() const;
  bool has_class_numbers() const;

  Column column_;
  ColumnType type_;
  NumberProfile numbers_;
  CellCount texts_;
  ValueCounts labels_;
  std::string last_label_;
  std::uint64_t label_runs_ = 0;  // Stretches of training rows with the same label.
};

}  // namespace paceline::trainers
