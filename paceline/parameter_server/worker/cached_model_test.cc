#include "paceline/parameter_server/worker/cached_model.h"

#include "paceline/core/verdict.h"
#include "tests/fixtures/core/testing.h"

namespace paceline::parameter_server {
namespace cached_model_test {

using namespace core::testing;
using ::testing::ElementsAre;

class CachedModelTest : public ::testing::Test {
 protected:
  void welcome(Incarnation incarnation) {
    cached_.note(core::Received{
        kCoordinator,
        protocol::Welcome{
            .incarnation = incarnation, .shards = {{0, "a", 0, 2}, {1, "b", 2, 1}}, .seed = 7}});
  }
  void marker(Version version) {
    cached_.note(core::Received{
        kCoordinator, protocol::CommitMarker{version, {10 * version, 0, {{0, 10 * version}}}}});
  }
  // A step begins with the weights 1, 2 and `last`. Its two shards have these versions.
  void step(Version first, Version second, float last) {
    cached_.note(core::Compute{
        .parameters = {payload_of({1, 2}), payload_of({last})},
        .heads = {{.incarnation = 1, .version = first}, {.incarnation = 1, .version = second}}});
  }

  core::Outbox out_;
  TableCache tables_{out_, {}};
  TrainerInfo trainer_{.tensors = {{"w", {3}}}, .dataset_size = 100, .inputs = "as they are"};
  CachedModel cached_{tables_, trainer_};
};

TEST_F(CachedModelTest, IsTheNewestOneThatIsWhole) {
  welcome(1);
  step(5, 5, 3);
  EXPECT_FALSE(cached_.checkpoint()) << "its progress is unknown";
  marker(5);
  marker(6);
  step(6, 7, 30);
  const auto checkpoint = cached_.checkpoint();
  ASSERT_TRUE(checkpoint);
  EXPECT_EQ(checkpoint->version, 5U);
  EXPECT_EQ(checkpoint->samples, 50U);
  EXPECT_EQ(checkpoint->seed, 7U);
  ASSERT_EQ(checkpoint->shards.size(), 2U);
  EXPECT_THAT(checkpoint->shards[0].parameters(), ElementsAre(1, 2));
  EXPECT_THAT(checkpoint->shards[1].parameters(), ElementsAre(3));
  step(6, 6, 30);
  EXPECT_EQ(cached_.checkpoint()->version, 6U);
}

TEST_F(CachedModelTest, KnowsTheReasonsUpToItsLastMarker) {
  using enum protocol::Finding::Effect;
  const auto reasons_at = [&](Version version) {
    core::Checkpoint checkpoint{.start = "{}", .version = version};
    cached_.add_reasons(checkpoint);
    core::RunStats stats;
    stats.edits = checkpoint.edits;
    core::inherit_reasons(checkpoint, stats.pushes);
    const core::Assessment found = core::assess(stats);
    return std::pair(found.differences.size(), found.unchecked.size());
  };
  welcome(1);
  marker(5);
  EXPECT_THAT(reasons_at(5), ::testing::Pair(0U, 0U));
  EXPECT_THAT(reasons_at(6), ::testing::Pair(0U, 1U));
  cached_.note(core::Received{kCoordinator, protocol::Finding{Difference, "policy", "why"}});
  cached_.note(core::Received{kCoordinator, protocol::Finding{Unchecked, "slicing", "why"}});
  cached_.note(core::Received{kCoordinator, protocol::Finding{Note, core::kEdit, "why"}});
  welcome(2);
  EXPECT_THAT(reasons_at(5), ::testing::Pair(2U, 1U));
}

TEST_F(CachedModelTest, IgnoresAnotherIncarnation) {
  welcome(2);
  marker(5);
  step(5, 5, 3);
  EXPECT_FALSE(cached_.checkpoint());
}

TEST_F(CachedModelTest, TakesWhatTheOptimizersHadFromAnEarlierCheckpoint) {
  welcome(1);
  marker(5);
  step(5, 5, 3);
  core::Checkpoint checkpoint = cached_.checkpoint().value();
  core::Checkpoint earlier{.shards = {{3, payload_of({9, 9, 9, 4, 5, 6})}},
                           .tensors = {{"w", {3}}},
                           .optimizer_configs = {{"sgd", 0.9}},
                           .scalars = {8},
                           .dataset_size = 100};
  core::take_optimizers(checkpoint, earlier);
  EXPECT_THAT(checkpoint.shards.at(0).parameters(), ElementsAre(1, 2, 3));
  EXPECT_THAT(checkpoint.shards.at(0).vector(1), ElementsAre(4, 5, 6));
  EXPECT_EQ(checkpoint.optimizer_configs, earlier.optimizer_configs);
  earlier.tensors = {{"other", {3}}};
  earlier.scalars = {1};
  core::take_optimizers(checkpoint, earlier);
  EXPECT_THAT(checkpoint.scalars, ElementsAre(8)) << "it is of another model";
}

TEST(Checkpoint, ScalarsFollowTheirTensorsIntoAnotherOrder) {
  const core::Checkpoint saved{.tensors = {{"a", {3}}, {"b", {1}}}, .scalars = {1, 2, 3, 4}};
  EXPECT_THAT(core::scalars_of(saved, std::vector{saved.tensors[1], saved.tensors[0]}),
              ElementsAre(3, 4, 1, 2));
}

}  // namespace cached_model_test
}  // namespace paceline::parameter_server
