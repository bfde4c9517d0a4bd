#include "paceline/experiments/barrier_searches.h"

#include <map>

#include <gmock/gmock.h>

#include "paceline/base/random.h"

namespace paceline::experiments {
namespace barrier_searches_test {

using Matrix = std::vector<std::vector<double>>;

// The least wait over all choices, and its earliest barrier.
std::pair<double, double> brute_force(const Matrix& rows) {
  std::vector<std::size_t> choice(rows.size());
  std::pair best(HUGE_VAL, HUGE_VAL);
  for (std::size_t p = 0; p < rows.size();) {
    double low = HUGE_VAL;
    double high = 0;
    for (std::size_t q = 0; q < rows.size(); ++q) {
      low = std::min(low, rows[q][choice[q]]);
      high = std::max(high, rows[q][choice[q]]);
    }
    best = std::min(best, std::pair(high - low, high));
    for (p = 0; p < rows.size() && ++choice[p] == rows[p].size(); ++p) choice[p] = 0;
  }
  return best;
}

Matrix random_rows(Rng& rng) {
  Matrix rows(1 + rng.below(4));
  for (auto& row : rows) {
    double end = static_cast<double>(rng.below(9));
    for (std::uint64_t left = 1 + rng.below(5); left > 0; --left) {
      row.push_back(end);
      end += static_cast<double>(rng.between(1, 6));
    }
  }
  return rows;
}

TEST(BarrierSearches, TheExactOnesAreAndTheOthersAreNot) {
  Rng rng(1);
  std::map<std::string, int> wrong;
  for (int i = 0; i < 5000; ++i) {
    const Matrix rows = random_rows(rng);
    const auto [wait, barrier] = brute_force(rows);
    for (const BarrierSearch& search : barrier_searches()) {
      const auto step = search.find(rows);
      const bool is_right = step.wait == wait && step.barrier == barrier;
      ASSERT_TRUE(is_right || !search.is_exact) << search.name << ", instance " << i;
      ASSERT_GE(step.wait, wait) << search.name;
      wrong[search.name] += static_cast<int>(step.wait > wait);
    }
  }
  for (const auto& [name, times] : wrong) RecordProperty(name + "_misses", times);
  EXPECT_GT(wrong["grid_scan"], wrong["full_grid_scan"]);
  EXPECT_GT(wrong["full_grid_scan"], 0);
}

// The smallest of the papers' problems that FullGridScan does not solve.
TEST(BarrierSearches, WhereFullGridScanMissesTheBest) {
  const Matrix rows{{6, 8}, {7, 13}, {9, 16}, {13, 17}};
  EXPECT_EQ(barrier_searches()[0].find(rows).wait, 5);
  EXPECT_EQ(barrier_searches().back().find(rows).wait, 6);
}

}  // namespace barrier_searches_test
}  // namespace paceline::experiments
