#include "paceline/trainers/prepared/row_counter.h"

#include <algorithm>
#include <cmath>
#include <set>

namespace paceline::trainers {

void TargetSequence::Series::add(double value) {
  if (count > 0 && value != last) {
    ++(value > last ? rises : falls);
    squared_steps += (value - last) * (value - last);
  }
  last = value;
  const double deviation = value - mean;  // Welford 1962.
  mean += deviation / ++count;
  squared_deviations += deviation * (value - mean);
}

void TargetSequence::add(const RowReader& rows, std::size_t position, const Cell& target) {
  if (target.kind == Cell::Kind::Number) numbers_.add(target.number);
  if (target.kind == Cell::Kind::Missing || number_of_class_.size() > kMaxClasses) return;
  const auto next = static_cast<double>(number_of_class_.size());
  classes_.add(
      number_of_class_.try_emplace(category_of(rows, position, target), next).first->second);
}

TargetOrder TargetSequence::order(bool is_regression) const {
  constexpr std::uint64_t kMaxBreaks = 2;  // The table may consist of a few sorted files.
  constexpr double kSignificance = 4;      // In standard deviations.
  const Series& series = is_regression ? numbers_ : classes_;
  if (std::min(series.rises, series.falls) <= kMaxBreaks) return TargetOrder::Sorted;
  // In a random order, this correlation of neighbours has the variance 1 / n (von Neumann 1941).
  const double correlation = 1 - series.squared_steps / (2 * series.squared_deviations);
  return correlation * std::sqrt(series.count) > kSignificance ? TargetOrder::Drifting
                                                               : TargetOrder::Random;
}

// Row numbers are distinct integers that fill half of their range, also after rows were shuffled or
// deleted. Random integers from such a narrow range would repeat themselves.
CounterRole counter_role(std::string name, const NumberProfile& numbers, std::uint64_t rows,
                         TargetOrder order) {
  constexpr std::uint64_t kMinSorted = 20;
  constexpr std::uint64_t kMinShuffled = 50;
  constexpr double kFirstYear = 1500;
  constexpr double kLastYear = 2200;
  constexpr double kLeastStamp = 1e7;  // Of dates such as 20240131, and of Unix times.
  const bool is_sorted = numbers.disorder() == 0;
  if (rows < (is_sorted ? kMinSorted : kMinShuffled) || !numbers.has_only_integers() ||
      numbers.is_constant())
    return CounterRole::None;

  // Rows that are grouped by a place or a customer drift too. Only the name tells their ID apart.
  for (char& c : name) c = c >= 'A' && c <= 'Z' ? static_cast<char>(c - 'A' + 'a') : c;
  const bool is_named_id = name.ends_with("id") || name == "index" || name.starts_with("unnamed");
  const bool is_time = is_sorted && order == TargetOrder::Drifting && !is_named_id;
  if (is_time && numbers.min() >= kLeastStamp) return CounterRole::Stamp;

  const std::vector<double>& sample = numbers.sample();
  if (numbers.max() - numbers.min() > 2 * static_cast<double>(rows) ||
      std::set(sample.begin(), sample.end()).size() < sample.size())
    return CounterRole::None;

  // The lowest numbers may be in rows that do not train.
  const auto unseen = static_cast<double>(rows - numbers.count());
  if (numbers.min() < 0 || numbers.min() > 1 + unseen) {
    const bool are_years = numbers.min() >= kFirstYear && numbers.max() <= kLastYear;
    const bool reveals_target = is_sorted && order == TargetOrder::Sorted && !are_years;
    return reveals_target ? CounterRole::Id : CounterRole::None;
  }
  return is_time ? CounterRole::Time : CounterRole::Id;
}

}  // namespace paceline::trainers
