#include <gmock/gmock.h>

#include "paceline/sync/dssp.h"
#include "paceline/sync/elastic_bsp.h"
#include "paceline/sync/registry.h"
#include "tests/fixtures/sync/testing.h"

// The policies keep their meaning when workers compute ahead.
namespace paceline::sync {
namespace lookahead_test {

using namespace testing;
using ::testing::IsEmpty;

Event push_ahead(std::uint32_t worker, Step step, std::int64_t at = 0) {
  return {Time{at}, Pushed{id(worker, step), true}};
}

bool allows(std::string_view spec) {
  const auto policy = make_policy(spec).value();
  policy->step(join(0));
  return policy->allows_lookahead(WorkerId{0});
}

TEST(Lookahead, OnlyOurFormsOfTheElasticPoliciesAllowIt) {
  for (const char* const spec : {"asp", "dssp", "elastic_bsp"}) EXPECT_TRUE(allows(spec)) << spec;
  for (const char* const spec :
       {"bsp", "ssp:3", "dssp:0-4", "dssp_literal", "ringmaster", "elastic_bsp:15,points=paper"})
    EXPECT_FALSE(allows(spec)) << spec;
}

TEST(Lookahead, DsspCountsTheLeadFromTheWeightsThatAStepUses) {
  DSSP dssp(1, 1);
  dssp.step(join(0));
  dssp.step(join(1));
  EXPECT_EQ(dssp.step(push(0, 0)).release, workers({0}));
  EXPECT_THAT(dssp.step(push(0, 1)).release, IsEmpty());
  EXPECT_EQ(dssp.step(push_ahead(1, 0)).release, workers({1})) << "its weights are still the first";
  EXPECT_EQ(dssp.step(push_ahead(1, 1)).release, workers({0, 1}));
}

TEST(Lookahead, DsspWaitsForAStepThatIsComputedAheadOnlyIfItStallsOrAtTheUpperBound) {
  const auto releases_at = [](std::int64_t at) {
    DSSP dssp(1, 3);
    dssp.step(join(0));
    dssp.step(join(1));
    dssp.step(push_ahead(1, 0, 100));  // Its next push is due at 200.
    Step step = 0;
    while (step < 10 && !dssp.step(push(0, step, at)).release.empty()) ++step;
    return step;
  };
  EXPECT_EQ(releases_at(210), 3U);
  EXPECT_EQ(releases_at(310), 1U);
}

TEST(Lookahead, ElasticBspWaitsWithItsBarrierForAStepThatHasBegun) {
  ElasticBSP policy({});
  policy.step(join(0));
  policy.step(join(1));
  policy.step(push(0, 0, 10));
  policy.step(push(1, 0, 10));
  EXPECT_THAT(policy.step(push(0, 1, 1000)).release, IsEmpty()) << "the deadline has passed";
  EXPECT_EQ(policy.step(push_ahead(1, 1, 1001)).release, workers({1}));
  EXPECT_FALSE(policy.allows_lookahead(WorkerId{1}));
  EXPECT_EQ(policy.step(push(1, 2, 1002)).release, workers({0, 1}));
  EXPECT_TRUE(policy.allows_lookahead(WorkerId{1}));
}

}  // namespace lookahead_test
}  // namespace paceline::sync
