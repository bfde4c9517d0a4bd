#include "paceline/monitoring/report/observer/metric_means.h"

#include <cmath>
#include <limits>
#include <string>
#include <utility>
#include <vector>

#include <gtest/gtest.h>

namespace paceline::monitoring {
namespace {

using StepsAndMeans = std::vector<std::pair<std::uint64_t, double>>;

class MetricMeansTest : public testing::Test {
 protected:
  MetricMeansTest() {
    means_.add(0, {}, 0);
    means_.add(1, {}, 0);
  }
  void log(std::uint32_t worker, double seconds, const std::vector<protocol::Metric>& metrics) {
    means_.add(worker, metrics, seconds);
  }
  StepsAndMeans take(double seconds, std::uint64_t steps = 1000) {
    StepsAndMeans found;
    for (const Point& point : means_.take(seconds, steps))
      found.emplace_back(point.step, point.value);
    return found;
  }

  MetricMeans means_;
};

TEST_F(MetricMeansTest, WeightsThePartsOfAStepAndGivesItOnce) {
  log(0, 1, {{"loss", 1, 2, 24}, {"loss", 2, 4, 24}});
  EXPECT_EQ(take(1), StepsAndMeans{});
  log(1, 1.5, {{"loss", 1, 6, 8}});
  EXPECT_EQ(means_.take(1.5, 2), (std::vector<Point>{{"loss", 1, 0.5, 3, 32}}));
  EXPECT_EQ(take(9), StepsAndMeans{}) << "worker 1 usually logs the loss";
  log(1, 9, {{"loss", 1, 100, 8}, {"loss", 2, 8, 8}});
  EXPECT_EQ(take(9), (StepsAndMeans{{2, 5}}));
  EXPECT_TRUE(means_.take_all().empty());
}

TEST_F(MetricMeansTest, OrdersWholeBatchesByTheirSteps) {
  log(0, 1, {{"loss", 1, 10, 8}, {"loss", 3, 30, 8}, {"loss", 5, 50, 8}});
  log(1, 1, {{"loss", 2, 20, 8}, {"loss", 4, 40, 8}});
  EXPECT_EQ(take(1), (StepsAndMeans{{1, 10}, {2, 20}, {3, 30}, {4, 40}}));
  means_.remove(1);
  EXPECT_EQ(take(1), (StepsAndMeans{{5, 50}}));
}

TEST_F(MetricMeansTest, WaitsBrieflyForAWorkerThatDoesNotLogTheName) {
  log(0, 1, {{"accuracy", 7, 0.5, 1}});
  log(1, 1.5, {});
  EXPECT_EQ(take(7), StepsAndMeans{}) << "worker 1 may be stalled";
  log(1, 7, {});
  EXPECT_EQ(take(7), (StepsAndMeans{{7, 0.5}}));
}

TEST_F(MetricMeansTest, WaitsForTheMergeIfAWorkerIsFarAhead) {
  log(1, 1, {{"loss", 1, 16, 1}});
  for (const double second : {5, 15, 25}) {
    log(0, second, {});
    EXPECT_EQ(take(second, 0), StepsAndMeans{});
  }
  EXPECT_EQ(take(25.5, 1), StepsAndMeans{});
  log(0, 26, {{"loss", 1, 0, 15}});
  EXPECT_EQ(take(26, 1), (StepsAndMeans{{1, 1}}));
}

TEST_F(MetricMeansTest, AveragesAllBatchesOfALongValidation) {
  means_.remove(1);
  for (const double second : {4, 8, 12, 16}) {
    log(0, second, {{"accuracy", 7, second, 1}});
    EXPECT_EQ(take(second + 3), StepsAndMeans{});
  }
  EXPECT_EQ(take(16 + MetricMeans::kQuiet), (StepsAndMeans{{7, 10}}));
}

TEST_F(MetricMeansTest, WaitsLongOnlyOnceForAWorkerThatBeginsToSitOut) {
  log(1, 0, {{"loss", 1, 1, 8}});
  log(0, 0, {{"loss", 1, 1, 8}, {"loss", 2, 2, 16}});
  log(1, 9, {});
  EXPECT_EQ(take(MetricMeans::kLongWait), (StepsAndMeans{{1, 1}, {2, 2}}));
  log(0, 11, {{"loss", 3, 3, 16}});
  log(1, 11 + MetricMeans::kShortWait, {});
  EXPECT_EQ(take(11 + MetricMeans::kShortWait), (StepsAndMeans{{3, 3}}));
}

TEST_F(MetricMeansTest, KeepsWhatIsNotFinite) {
  constexpr double kInfinity = std::numeric_limits<double>::infinity();
  log(0, 1, {{"loss", 1, kInfinity, 8}, {"loss", 2, 1, 8}});
  log(1, 1, {{"loss", 1, 1, 8}, {"loss", 2, std::nan(""), 8}});
  const StepsAndMeans found = take(1);
  ASSERT_EQ(found.size(), 2U);
  EXPECT_EQ(found[0].second, kInfinity);
  EXPECT_TRUE(std::isnan(found[1].second));
}

TEST_F(MetricMeansTest, IsBounded) {
  for (std::size_t i = 0; i <= MetricMeans::kMaxNames; ++i)
    log(0, 1, {{std::to_string(i), 0, 1, 1}});
  log(0, 1, {{"loss", 0, 1, 1}, {"late", 0, 1, 1}});
  EXPECT_EQ(means_.take_all().size(), MetricMeans::kMaxNames + 1) << "the loss always has room";
  for (std::size_t i = 0; i <= MetricMeans::kMaxPending; ++i) log(0, 1, {{"0", 1 + i, 1, 1}});
  EXPECT_EQ(take(1).size(), MetricMeans::kMaxPending);
}

}  // namespace
}  // namespace paceline::monitoring
