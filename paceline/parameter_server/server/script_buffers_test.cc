#include "paceline/parameter_server/server/script_buffers.h"

#include <cmath>

#include "paceline/parameter_server/server/server.h"
#include "tests/fixtures/core/testing.h"

namespace paceline::parameter_server {
namespace script_buffers_test {

using namespace core::testing;
using ::testing::ElementsAre;
using ::testing::SizeIs;

const protocol::OptimizerConfig kSgd{.name = "sgd", .beta1 = 0.9, .beta2 = 0.999, .eps = 1e-8};

// The server has a buffer that begins at infinity, and a weight that begins at 0.
class ScriptBuffersTest : public ::testing::Test {
 protected:
  ScriptBuffersTest() : server_({.coordinator = "c", .address = "s", .process_id = 5}, pool_) {
    step(core::Started{});
    step(core::PeerUp{kCoordinator});
    step(from(kCoordinator, protocol::Configure{.count = 2,
                                                .optimizer_configs = {kSgd},
                                                .parts = {{1, TensorKind::Buffer}, {1}},
                                                .initialiser = WorkerId{0}}));
    step(from(worker_node({0}), protocol::Initialise{}, payload_of({HUGE_VALF, 0})));
  }
  core::Outputs step(const core::Input& input) { return server_.step({}, input); }
  void decide(protocol::Decide decide) {
    decide.number = server_.decided() + 1;
    step(from(kCoordinator, std::move(decide)));
  }
  PushId begin(std::uint32_t worker) {
    const PushId push{WorkerId{worker}, 1, ++steps_};
    decide({.recipients = {{worker_node(push.worker), push.incarnation, push.step}}});
    return push;
  }
  // The push has a gradient of 1.
  void give(const PushId& id, float buffer, std::vector<std::uint32_t> skipped = {}) {
    const protocol::Push push{
        .push = id, .samples = 8, .hyperparameters = {{1, kSgd, std::move(skipped)}}};
    EXPECT_THAT(
        sent<protocol::Held>(step(from(worker_node(id.worker), push, payload_of({buffer, 1})))),
        SizeIs(1));
  }
  // Returns the model after an update that counts as half a step.
  std::vector<float> apply(std::vector<PushId> pushes, std::vector<std::uint64_t> weights) {
    const auto total = static_cast<std::uint64_t>(std::ranges::count(weights, 1U));
    decide({.updates = {{std::move(pushes), total, 1, 1, 0.5F, std::nullopt, std::move(weights)}}});
    return {server_.parameters().begin(), server_.parameters().end()};
  }

  HeapPool pool_;
  Server server_;
  Step steps_ = 0;
};

TEST_F(ScriptBuffersTest, TakesTheValuesAsTheyAre) {
  float weight = 0;
  for (const float value : {3.0F, -HUGE_VALF, 1e-30F}) {
    const PushId push = begin(0);
    give(push, value);
    EXPECT_THAT(apply({push}, {1}), ElementsAre(value, --weight));
  }
}

TEST_F(ScriptBuffersTest, AWorkerThatSkipsThemDoesNotMakeAnotherOneStale) {
  const PushId main = begin(0);
  const PushId other = begin(1);
  give(main, 3);
  give(other, 7, {0});
  EXPECT_THAT(apply({other}, {1}), ElementsAre(HUGE_VALF, -1));
  EXPECT_THAT(apply({main}, {1}), ElementsAre(3, -2));
}

TEST_F(ScriptBuffersTest, ASlowWorkerDoesNotUndoNewerValues) {
  const PushId slow = begin(0);
  const PushId fast = begin(1);
  give(slow, 3);
  give(fast, 7);
  EXPECT_THAT(apply({fast}, {1}), ElementsAre(7, -1));
  EXPECT_THAT(apply({slow}, {1}), ElementsAre(7, -2));
}

TEST_F(ScriptBuffersTest, AnUpdateTakesThoseOfItsFirstWorkerWithSamples) {
  const std::vector<PushId> pushes{begin(2), begin(0), begin(1)};
  for (const PushId& push : pushes) give(push, static_cast<float>(push.worker.value));
  EXPECT_THAT(apply(pushes, {1, 0, 1}), ElementsAre(1, -1));
}

}  // namespace script_buffers_test
}  // namespace paceline::parameter_server
