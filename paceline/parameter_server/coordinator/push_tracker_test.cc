#include "paceline/parameter_server/coordinator/push_tracker.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace paceline::parameter_server {
namespace push_tracker_test {

using ::testing::ElementsAre;

TEST(PushTracker, APushBecomesCompleteOnce) {
  PushTracker pushes(0);
  const PushId id{{3}, 1, 0};
  pushes.expect({.id = id, .is_held = std::vector<bool>(2)});
  EXPECT_EQ(pushes.find({{3}, 2, 0}), nullptr);
  EXPECT_EQ(pushes.find({{9}, 1, 0}), nullptr);
  EXPECT_FALSE(pushes.find(id)->hold(1));
  EXPECT_FALSE(pushes.find(id)->hold(1));
  EXPECT_TRUE(pushes.find(id)->hold(0));
  EXPECT_FALSE(pushes.find(id)->hold(0));
  EXPECT_TRUE(pushes.remove(id));
  EXPECT_FALSE(pushes.remove(id));
  EXPECT_EQ(pushes.size(), 0U);
}

TEST(Orphans, AreNamedOnceUnlessTheyAreDecidedOrAdopted) {
  Orphans orphans(100);
  const PushId decided{{0}, 7, 4};
  const PushId adopted{{1}, 8, 5};
  const PushId older{{1}, 8, 4};
  const PushId disowned{{2}, 9, 0};
  EXPECT_FALSE(orphans.note({{0}, 101, 0})) << "this coordinator has numbered it";
  for (const PushId& push : {decided, adopted, older}) EXPECT_TRUE(orphans.note(push));
  orphans.adopt(adopted);
  orphans.adopt(disowned);
  orphans.disown({2});
  EXPECT_THAT(orphans.name_all({decided}), ElementsAre(older, disowned));
  for (const PushId& push : {decided, adopted, older, disowned}) EXPECT_FALSE(orphans.note(push));
}

}  // namespace push_tracker_test
}  // namespace paceline::parameter_server
