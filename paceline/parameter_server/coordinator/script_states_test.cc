#include "tests/fixtures/parameter_server/coordinator/testing.h"

namespace paceline::parameter_server::coordinator_test {

// Two scripts train, and worker 0 is the main one.
class ScriptStatesTest : public CoordinatorTest {
 protected:
  void SetUp() override {
    make("asp", 2, 100);
    servers_in();
    join_script(0);
    join_script(1);
    for (std::uint32_t s = 0; s < 2; ++s) say(server_node(s), protocol::Initialised{});
    for (std::uint32_t w = 0; w < 2; ++w) say(worker_node({w}), protocol::Ready{1 + w});
  }
  core::Outputs join_script(std::uint32_t worker, std::uint64_t process_id = 100) {
    protocol::Join join = joining(process_id, 1);
    join.has_script_state = true;
    return step_in(worker_node({worker}), join);
  }
  core::Outputs send_state(std::uint32_t worker, float value) {
    say(worker_node({worker}), protocol::ScriptState{7, sizeof(float)});
    return step(from(worker_node({worker}), protocol::Chunk{7, 0}, payload_of({value})));
  }
  float saved_state() {
    return floats(all_of<core::Save>(give_the_model(0)).at(0).checkpoint.optimizer)[0];
  }
};

TEST_F(ScriptStatesTest, AStopAsksTheMainScriptBeforeTheServers) {
  const core::Outputs stopping = step(core::StopRequested{});
  EXPECT_THAT(receivers<protocol::FetchScriptState>(stopping), ElementsAre(worker_node({0})));
  EXPECT_THAT(sent<protocol::Decide>(stopping), IsEmpty());
  EXPECT_THAT(send_state(1, 9), IsEmpty()) << "it is not the main worker";
  EXPECT_THAT(sent<protocol::Decide>(send_state(0, 5)), SizeIs(2));
  EXPECT_EQ(saved_state(), 5);
}

TEST_F(ScriptStatesTest, ABusyScriptDelaysTheModelOnlyForSeconds) {
  send_state(0, 4);
  step(core::StopRequested{});
  core::Outputs last;
  for (int second = 0; second < 6; ++second) {
    now_ += seconds(1);
    last = step(core::TimerFired{core::TimerId::Tick});
  }
  EXPECT_THAT(all_of<core::Log>(last),
              Contains(::testing::Field(&core::Log::text, HasSubstr("an earlier"))));
  EXPECT_EQ(saved_state(), 4);
}

TEST_F(ScriptStatesTest, APeriodicCheckpointThatIsUnderWayIsNotTheLastOne) {
  step(core::SaveNow{});
  send_state(0, 4);
  step(core::StopRequested{});
  EXPECT_THAT(all_of<core::Save>(give_the_model(0)), IsEmpty());
}

TEST_F(ScriptStatesTest, ANewWorkerGetsTheNewestState) {
  send_state(0, 4);
  EXPECT_TRUE(sent<protocol::Welcome>(join_script(1, 101)).at(0).has_script_state);
  const core::Outputs answer = say(worker_node({1}), protocol::FetchScriptState{3});
  EXPECT_THAT(sent<protocol::ScriptState>(answer), ElementsAre(protocol::ScriptState{3, 4}));
  EXPECT_EQ(floats(all_of<core::Send>(answer).back().payload)[0], 4);
}

}  // namespace paceline::parameter_server::coordinator_test
