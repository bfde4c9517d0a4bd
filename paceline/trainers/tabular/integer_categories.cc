#include "paceline/trainers/tabular/integer_categories.h"

#include <algorithm>
#include <cmath>
#include <map>
#include <span>

namespace paceline::trainers {
namespace {

// The targets of some rows. A class counts as a one-hot vector, and a regression has one class.
struct IntegerTargets {
  double integer = 0;
  std::map<double, double> sums = {};  // By class.
  double squares = 0;
  double count = 0;

  void add(double class_number, double value) {
    sums[class_number] += value;
    squares += value * value;
    ++count;
  }
  double variance() const {
    double result = squares / count;
    for (const auto& [class_number, sum] : sums) result -= (sum / count) * (sum / count);
    return result;
  }
};

// The squared distance of an integer's mean target from the line between those of its neighbours.
struct IntegerJump {
  double observed = 0;
  double by_chance = 0;  // Its expected value if the integer has no effect of its own.
};

// The noise may differ along the column, so each integer has its own variance. The floor keeps
// rounding errors and the bend of a smooth curve from counting in a table without noise.
double noise_of(const IntegerTargets& targets, double total_variance) {
  constexpr double kMinShare = 0.01;
  if (targets.count < 2) return total_variance;
  const double unbiased = targets.variance() * targets.count / (targets.count - 1);
  return std::max(unbiased, kMinShare * total_variance);
}

IntegerJump jump_at(const IntegerTargets& low, const IntegerTargets& middle,
                    const IntegerTargets& high, double total_variance) {
  const double share = (middle.integer - low.integer) / (high.integer - low.integer);
  std::map<double, double> distances;
  double noise = 0;
  double spread = 0;  // Dividing by it weights the jump by its rows.
  const auto add = [&](const IntegerTargets& targets, double weight) {
    for (const auto& [class_number, sum] : targets.sums)
      distances[class_number] += weight * sum / targets.count;
    noise += weight * weight / targets.count * noise_of(targets, total_variance);
    spread += weight * weight / targets.count;
  };
  add(low, 1 - share);
  add(middle, -1);
  add(high, share);
  double squares = 0;
  for (const auto& [class_number, distance] : distances) squares += distance * distance;
  return {.observed = squares / spread, .by_chance = noise / spread};
}

bool has_jumps(std::span<const IntegerTargets> integers, double total_variance) {
  constexpr double kSignificance = 5;  // In standard deviations.
  double excess = 0;
  double variance = 0;
  for (std::size_t i = 2; i < integers.size(); ++i) {
    const auto [observed, by_chance] =
        jump_at(integers[i - 2], integers[i - 1], integers[i], total_variance);
    excess += observed - by_chance;
    // The factor is 2 for independent squares, but neighbouring jumps share their rows.
    variance += 4 * by_chance * by_chance;
  }
  return excess > kSignificance * std::sqrt(variance);
}

}  // namespace

IntegerCategories::IntegerCategories(std::size_t columns)
    : max_sample_(std::min<std::size_t>(50'000, (1U << 21U) / columns)) {}

void IntegerCategories::add(const Row& row) {
  ++rows_;
  if (sample_.size() < max_sample_) {
    sample_.push_back(row);
  } else if (const std::uint64_t slot = rng_.below(rows_); slot < max_sample_) {
    sample_[slot] = row;
  }
}

std::vector<double> IntegerCategories::select(std::size_t max_categories,
                                              bool is_regression) const {
  constexpr std::size_t kRowsPerInteger = 10;
  constexpr double kMinRepeats = 3;  // As for texts.
  const std::size_t limit = std::min(max_categories, sample_.size() / kRowsPerInteger);
  if (limit == 0) return {};
  std::map<double, IntegerTargets> by_integer;
  IntegerTargets all;
  for (const Row& row : sample_) {
    const double class_number = is_regression ? 0 : row.class_number;
    const double value = is_regression ? row.target - sample_.front().target : 1;
    by_integer.try_emplace(row.integer, IntegerTargets{.integer = row.integer})
        .first->second.add(class_number, value);
    all.add(class_number, value);
    if (by_integer.size() > limit) return {};
  }
  std::vector<IntegerTargets> frequent;
  std::vector<double> integers;
  for (const auto& [integer, targets] : by_integer) {
    if (targets.count * static_cast<double>(rows_) < kMinRepeats * all.count) continue;
    frequent.push_back(targets);
    integers.push_back(integer);
  }
  if (!has_jumps(frequent, all.variance())) return {};
  return integers;
}

}  // namespace paceline::trainers
