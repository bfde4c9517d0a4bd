#pragma once

#include <cstdint>
#include <string>
#include <unordered_map>

#include "paceline/trainers/tabular/profile.h"

// A column that numbers the rows may be an ID, or a quantity such as the day. The order of the
// targets tells whether it helps the model, misleads it, or does neither.
namespace paceline::trainers {

enum class TargetOrder : std::uint8_t {
  Random,
  Drifting,  // A target resembles that of the row before.
  Sorted,    // The rows are sorted by the target, or grouped by class.
};

class TargetSequence {
 public:
  void add(const RowReader& rows, std::size_t position, const Cell& target);
  TargetOrder order(bool is_regression) const;
  double last_class() const { return classes_.last; }

 private:
  struct Series {
    void add(double value);

    double count = 0;
    double last = 0;
    double mean = 0;
    double squared_deviations = 0;
    double squared_steps = 0;
    std::uint64_t rises = 0;
    std::uint64_t falls = 0;
  };

  Series numbers_;
  Series classes_;  // The classes are numbered by their first rows.
  std::unordered_map<std::string, double> number_of_class_;
};

enum class CounterRole : std::uint8_t {
  None,  // The column is an ordinary number.
  Id,    // It reveals the target, or says nothing about it.
  Time,
  Stamp,  // It is a time, but does not count the rows.
};

// `numbers` are those of the training rows, and `rows` counts all rows.
CounterRole counter_role(std::string name, const NumberProfile& numbers, std::uint64_t rows,
                         TargetOrder order);

}  // namespace paceline::trainers
