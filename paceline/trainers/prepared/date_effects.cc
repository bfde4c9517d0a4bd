#include "paceline/trainers/prepared/date_effects.h"

#include <algorithm>
#include <map>
#include <set>

namespace paceline::trainers {
namespace {

// Sums of a regression's targets, or of one-hot classes.
struct TargetSums {
  std::map<double, double> by_class;
  double count = 0;

  void add(double class_number, double value) {
    by_class[class_number] += value;
    ++count;
  }
  double explained_squares() const {
    double squares = 0;
    for (const auto& [number, sum] : by_class) squares += sum * sum / count;
    return squares;
  }
};

// Two distances describe one cycle together.
DatePart cycle_of(DatePart part) {
  if (part == DatePart::FromApril) return DatePart::FromJanuary;
  return part == DatePart::FromSix ? DatePart::FromMidnight : part;
}

}  // namespace

DateEffects::DateEffects(std::size_t columns)
    : max_rows_(std::min<std::size_t>(50'000, (1U << 22U) / columns)) {}

void DateEffects::add(const Row& row) {
  if (rows_.size() < max_rows_) rows_.push_back(row);
}

// This is a one-way analysis of variance, over bins with about the same number of rows.
bool DateEffects::has_effect(DatePart part, bool is_regression) const {
  constexpr std::size_t kBins = 12;
  constexpr double kLargeShare = 0.01;  // Of the target's variance.
  constexpr double kSignificance = 30;  // For a share times the rows, chance stays below this.
  std::vector<double> sorted;
  sorted.reserve(rows_.size());
  for (const Row& row : rows_) sorted.push_back(part_of_date(row.date, part));
  std::ranges::sort(sorted);
  std::map<std::size_t, TargetSums> bins;
  TargetSums all;
  double squares = 0;
  for (const Row& row : rows_) {
    const auto rank =
        std::ranges::lower_bound(sorted, part_of_date(row.date, part)) - sorted.begin();
    const double class_number = is_regression ? 0 : row.class_number;
    const double value = is_regression ? row.target - rows_.front().target : 1;
    bins[static_cast<std::size_t>(rank) * kBins / sorted.size()].add(class_number, value);
    all.add(class_number, value);
    squares += value * value;
  }
  double between = -all.explained_squares();
  for (const auto& [bin, sums] : bins) between += sums.explained_squares();
  const double by_chance = static_cast<double>(bins.size() - 1) / all.count;
  const double min_share = by_chance + std::min(kLargeShare, kSignificance / all.count);
  return between > min_share * (squares - all.explained_squares());
}

std::vector<Column> DateEffects::select(std::vector<Column> features, bool is_regression) const {
  constexpr std::size_t kMinRows = 100;
  // Few rows show no effect, and many rows cannot be memorized.
  if (rows_.size() < kMinRows || rows_.size() == max_rows_) return features;
  std::set<DatePart> useful;
  for (const Column& feature : features) {
    const DatePart part = feature.date_part.value_or(DatePart::Time);
    if (feature.orders_rows || feature.marks_missing || has_effect(part, is_regression))
      useful.insert({DatePart::Time, cycle_of(part)});
  }
  std::erase_if(features, [&](const Column& feature) {
    return !useful.contains(cycle_of(feature.date_part.value_or(DatePart::Time)));
  });
  return features;
}

}  // namespace paceline::trainers
