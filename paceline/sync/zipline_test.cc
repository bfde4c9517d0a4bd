// ZipLine is exact: the table, the cases that break heuristics, and every combination tried.
#include "paceline/sync/zipline.h"

#include <limits>

#include <gmock/gmock.h>

#include "paceline/base/random.h"

namespace paceline::sync {
namespace zipline_test {

using ::testing::ElementsAre;
using ::testing::HasSubstr;
using Matrix = std::vector<std::vector<double>>;

Superstep<double> solve(const Matrix& rows) { return zipline(rows); }

TEST(ZiplineTest, Plain) {
  const auto s = solve({{3, 6, 9, 12}, {4, 8, 12, 16}, {5, 10, 15, 20}});
  EXPECT_EQ(s, (Superstep<double>{5, 2, 3, {1, 1, 1}}));
}
TEST(ZiplineTest, ExactMeet) {
  EXPECT_EQ(solve({{2, 4, 6}, {3, 6, 9}, {6, 12, 18}}), (Superstep<double>{6, 0, 0, {3, 2, 1}}));
}
TEST(ZiplineTest, OneWorker) { EXPECT_EQ(solve({{5, 7, 9}}), (Superstep<double>{5, 0, 0, {1}})); }
TEST(ZiplineTest, OneEndEach) {
  EXPECT_EQ(solve({{5}, {9}, {7}}), (Superstep<double>{9, 4, 6, {1, 1, 1}}));
}
TEST(ZiplineTest, AVerySlowWorker) {
  const auto s = solve({{1, 2, 3, 4}, {1.5, 3, 4.5, 6}, {20, 40, 60, 80}});
  EXPECT_EQ(s, (Superstep<double>{20, 16, 30, {4, 4, 1}}));  // not (4, 3, 1), a step lost
}
TEST(ZiplineTest, OfEqualWindowsTheEarliest) {
  EXPECT_EQ(solve({{1, 5, 9}, {2, 6, 10}}), (Superstep<double>{2, 1, 1, {1, 1}}));
}
// FullGridScan of the ICDM paper finds 6 here.
TEST(ZiplineTest, WhereFullGridScanIsWrong) {
  const auto s = solve({{6, 8}, {7, 13}, {9, 16}, {13, 17}});
  EXPECT_EQ(s.wait, 5);
  EXPECT_EQ(s.barrier, 13);
  EXPECT_THAT(s.index, ElementsAre(2, 2, 1, 1));
}
TEST(ZiplineTest, NegativeAndSignedZeroEndsKeepTheirOrder) {
  EXPECT_EQ(solve({{-5, -1, 4}, {-2, 0.0, 9}}), (Superstep<double>{-1, 1, 1, {2, 1}}));
}

// Over all choices: the smallest (wait, barrier); then the latest end not after it.
template <typename T>
Superstep<T> brute(const std::vector<std::vector<T>>& rows) {
  std::vector<std::size_t> choice(rows.size());
  bool found = false;
  Superstep<T> best;
  for (;;) {
    T low = rows[0][choice[0]];
    T high = low;
    for (std::size_t p = 1; p < rows.size(); ++p) {
      low = std::min(low, rows[p][choice[p]]);
      high = std::max(high, rows[p][choice[p]]);
    }
    if (!found || std::pair(high - low, high) < std::pair(best.wait, best.barrier)) {
      best.wait = high - low;
      best.barrier = high;
      found = true;
    }
    std::size_t p = 0;
    while (p < rows.size() && ++choice[p] == rows[p].size()) choice[p++] = 0;
    if (p == rows.size()) break;
  }
  for (const auto& row : rows) {
    std::uint32_t index = 0;
    while (index < row.size() && row[index] <= best.barrier) ++index;
    best.index.push_back(index);
    best.total_wait += best.barrier - row[index - 1];
  }
  return best;
}

TEST(ZiplineTest, AgreesWithEveryCombination) {
  Rng rng(1);
  for (int i = 0; i < 10'000; ++i) {
    Matrix rows(1 + rng.below(5));
    for (auto& row : rows) {  // small integers: many ties; uneven lengths
      double end = static_cast<double>(rng.below(8));
      const std::uint64_t length = 1 + rng.below(6);
      for (std::uint64_t c = 0; c < length; ++c) {
        row.push_back(end);
        end += static_cast<double>(rng.between(1, 5));
      }
    }
    ASSERT_EQ(solve(rows), brute(rows)) << "instance " << i;
  }
}

TEST(ZiplineTest, LazyRowsAgreeWithTheSameRowsInMemory) {
  Rng rng(2);
  for (int i = 0; i < 10'000; ++i) {
    std::vector<Progression> lazy(1 + rng.below(5));
    std::vector<std::vector<Time>> stored;
    for (Progression& row : lazy) {
      row = {Time{rng.between(0, 20)}, Duration{rng.between(1, 9)},
             static_cast<std::uint32_t>(rng.between(1, 6))};
      auto& ends = stored.emplace_back();
      for (std::int64_t c = 0; c < row.count; ++c) ends.push_back(row.first + c * row.interval);
    }
    const Superstep<Time> expected = brute(stored);
    ASSERT_EQ(zipline(lazy), expected) << "instance " << i;
  }
}

// Sorts all ends and slides a window that holds every worker.
template <typename T>
std::pair<T, T> wait_and_barrier(const std::vector<std::vector<T>>& rows) {
  std::vector<std::pair<T, std::size_t>> all;
  for (std::size_t p = 0; p < rows.size(); ++p) {
    for (const T end : rows[p]) all.emplace_back(end, p);
  }
  std::sort(all.begin(), all.end());
  std::vector<int> inside(rows.size());
  std::size_t missing = rows.size();
  std::pair<T, T> best{all.back().first - all.front().first, all.back().first};
  for (std::size_t low = 0, high = 0; high < all.size(); ++high) {
    if (inside[all[high].second]++ == 0) --missing;
    while (missing == 0) {
      best = std::min(best, {all[high].first - all[low].first, all[high].first});
      if (--inside[all[low++].second] == 0) ++missing;
    }
  }
  return best;
}

// More workers than brute force can do: rows that move on many at a time, and one by one.
TEST(ZiplineTest, AgreesWithSortAndSweepOnManyWorkers) {
  Rng rng(4);
  for (int i = 0; i < 6000; ++i) {
    const std::size_t n = 2 + rng.below(69);
    const std::uint64_t length = 1 + rng.below(30);
    const double spread = i % 3 == 0 ? 0 : i % 3 == 1 ? 0.05 : 2;  // of the intervals
    const double jitter = i % 2 == 0 ? 0 : 0.1;
    Matrix rows(n);
    for (std::size_t p = 0; p < n; ++p) {
      const bool staggered = i % 5 == 0;
      double end = staggered ? static_cast<double>(n - p) / static_cast<double>(n) : rng.unit();
      const double interval = 1 + spread * rng.unit();
      for (std::uint64_t c = 0; c < length; ++c) {
        rows[p].push_back(end);
        end += interval * (1 + jitter * rng.unit());
      }
    }
    const auto s = solve(rows);
    ASSERT_EQ(std::pair(s.wait, s.barrier), wait_and_barrier(rows)) << "instance " << i;
  }
}

// Each step makes one other row move on, the last that is looked at.
TEST(ZiplineTest, EqualWorkersOneAfterTheOther) {
  Matrix rows(300);
  for (std::size_t p = 0; p < rows.size(); ++p) {
    for (std::int64_t c = 1; c <= 40; ++c) {
      rows[p].push_back(static_cast<double>(c * 300) - static_cast<double>(p));
    }
  }
  // Narrower by one, once, near the end.
  rows[17][35] += 1;
  rows[18][35] += 2;
  const auto s = solve(rows);
  EXPECT_EQ(std::pair(s.wait, s.barrier), wait_and_barrier(rows));
}

std::string refusal(const Matrix& rows) {
  const Status status = check_ends(rows);
  return status ? "" : to_string(status.error());
}

TEST(ZiplineTest, CheckEndsNamesRowAndValue) {
  const double inf = std::numeric_limits<double>::infinity();
  EXPECT_EQ(refusal({{0, 1}, {0.5}}), "");
  EXPECT_THAT(refusal({}), HasSubstr("no rows"));
  EXPECT_THAT(refusal({{1}, {}}), HasSubstr("row 2: this row is empty"));
  EXPECT_THAT(refusal({{1}, {1, inf}}), HasSubstr("row 2: value 2 is inf, not finite"));
  EXPECT_THAT(refusal({{std::nan("")}}), HasSubstr("row 1: value 1 is nan, not finite"));
  EXPECT_THAT(refusal({{-1, 2}}), HasSubstr("row 1: value 1 is -1, less than 0"));
  EXPECT_THAT(refusal({{1, 2, 2}}), HasSubstr("value 3 is 2, not above the one before it, 2"));
}

TEST(EndTimes, ARowIsAWorker) {
  const auto ends = parse_end_times("1, 2,3\n+4\t5.5 \r\n", "e");
  ASSERT_TRUE(ends.has_value()) << to_string(ends.error());
  EXPECT_THAT(*ends, ElementsAre(ElementsAre(1, 2, 3), ElementsAre(4, 5.5)));
}

TEST(EndTimes, AByteOrderMarkIsNoPartOfIt) {
  const auto ends = parse_end_times(
      "\xEF\xBB\xBF"
      "1 2\n",
      "e");
  ASSERT_TRUE(ends.has_value()) << to_string(ends.error());
  EXPECT_THAT(*ends, ElementsAre(ElementsAre(1, 2)));
}

TEST(EndTimes, WhatIsNoneIsNamedWithItsLine) {
  EXPECT_THAT(to_string(parse_end_times("1 2\n3 -\n", "e").error()),
              HasSubstr("e:2: value 2 is '-', which is not a number"));
  EXPECT_THAT(to_string(parse_end_times("", "e").error()), HasSubstr("e: there is no row"));
  EXPECT_THAT(to_string(parse_end_times("1 1e400", "e").error()), HasSubstr("out of range"));
}

}  // namespace zipline_test
}  // namespace paceline::sync
