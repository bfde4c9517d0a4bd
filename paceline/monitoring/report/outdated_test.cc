#include "paceline/monitoring/report/outdated.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/monitoring/report/prometheus.h"
#include "paceline/monitoring/report/status_text.h"

namespace paceline::monitoring {
namespace outdated_test {

using ::testing::AllOf;
using ::testing::HasSubstr;
using ::testing::Not;

Json training_status() {
  return Json::parse(R"({"phase": "training", "step": 40, "samples_per_second": 777,
    "seconds_left": 60, "alerts": [],
    "workers": [{"rank": 0, "host": "a", "state": "computing", "samples_per_second": 777},
                {"rank": 1, "host": "b", "state": "computing", "samples_per_second": 777}],
    "partitions": [{"name": "north", "copies": 2, "hosts": ["a", "b"]},
                   {"name": "south", "copies": 1, "hosts": ["b"]},
                   {"name": "west", "copies": 9, "hosts": ["b"]}]})");
}

TEST(Outdated, AStatusWithoutAMajorityCountsOnlyTheHostsInReach) {
  Json status = training_status();
  mark_as_outdated(status, {Outdated::Cause::NoMajority, "b is silent", "wait", 3, 20, {"a"}});
  EXPECT_THAT(status_report(status),
              AllOf(HasSubstr("waiting, the last status is 20s old"), HasSubstr("b is silent"),
                    HasSubstr("no host in reach holds partition south."), Not(HasSubstr("777")),
                    Not(HasSubstr("computing"))));
  EXPECT_THAT(prometheus_text(status, 20),
              AllOf(HasSubstr("paceline_up 0"), HasSubstr(R"(alerts{kind="majority"} 1)"),
                    HasSubstr(R"(copies{partition="north"} 1)"), Not(HasSubstr("west")),
                    HasSubstr("steps_total 40"), Not(HasSubstr("777"))));
}

TEST(Outdated, ASilentStatusKnowsNoCopiesAndMayBeMarkedAgain) {
  Json status = training_status();
  for (const double age : {11, 12}) mark_as_outdated(status, silence_since(3, age));
  EXPECT_EQ(status["phase"], "silent");
  EXPECT_EQ(status["alerts"].size(), 1U);
  EXPECT_THAT(prometheus_text(status, 12), Not(HasSubstr("partition_copies")));
}

}  // namespace outdated_test
}  // namespace paceline::monitoring
