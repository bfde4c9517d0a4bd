#pragma once

#include <cstddef>
#include <cstdint>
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
// is. It uses only exact arithmetic and square roots, so all machines derive the same schema.
namespace paceline::trainers {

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
  const std::vector<double>& sample() const { return sample_; }
  // Returns the share of the changes between neighbours that go against the prevailing direction.
  double disorder() const;
  // Sets the column's mean and scale, and if it `clips` also its bounds. It needs a number.
  void measure(Column& column, bool clips) const;

 private:
  std::size_t max_sample_;
  std::vector<double> sample_;
  Rng rng_{1};
  std::uint64_t count_ = 0;
  double min_ = 0;
  double max_ = 0;
  bool has_only_integers_ = true;
  double last_ = 0;
  double rises_ = 0;
  double falls_ = 0;
};

// Turns a column's dates into features.
class DateProfile {
 public:
  explicit DateProfile(std::size_t max_sample)
      : parts_(kDateParts.size(), NumberProfile(max_sample)) {}

  void add(double date);

  const NumberProfile& times() const { return parts_.front(); }
  // Returns a feature for each part that varies. The first one is DatePart::Time.
  std::vector<Column> features(const Column& column, bool clips) const;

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

  struct Decision {
    std::vector<Column> features;  // Empty if the column is left out.
    ColumnNote note;
  };
  Decision decide() const;
  Decision left_out(std::string reason) const;

  ColumnType type() const { return type_; }
  const NumberProfile& numbers() const { return numbers_; }
  const NumberProfile& times() const { return dates_.times(); }

 private:
  Decision as_numeric() const;
  Decision as_dates() const;
  Decision as_categorical() const;

  Column column_;
  ColumnType type_;
  ProfileOptions options_;
  std::uint64_t missing_ = 0;
  CellCount texts_;
  NumberProfile numbers_;
  DateProfile dates_;   // The texts that are dates.
  ValueCounts values_;  // The texts, and also the numbers of a categorical column.
  // The distinct numbers while they are few, as in a column with 2, 3, 4 and "more".
  ValueCounts few_numbers_{20};
};

class TargetProfile {
 public:
  // A numeric target means a regression, and a categorical one a classification.
  TargetProfile(Column column, ColumnType type);

  // The labels come from all rows, and the statistics from the training rows alone.
  void add(const RowReader& rows, std::size_t position, const Cell& cell, bool is_training);
  // Sets the schema's target and labels.
  Result<ColumnNote> decide(Schema& schema) const;
  const NumberProfile& numbers() const { return numbers_; }
  bool has_names() const { return texts_.count >= numbers_.count(); }

 private:
  bool is_numeric() const;
  bool has_class_numbers() const;

  Column column_;
  ColumnType type_;
  NumberProfile numbers_;
  CellCount texts_;
  ValueCounts labels_;
};

}  // namespace paceline::trainers
