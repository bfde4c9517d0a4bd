#include "tests/fixtures/parameter_server/coordinator/testing.h"

namespace paceline::parameter_server::coordinator_test {

using MainScriptRelayTest = CoordinatorTest;

TEST_F(MainScriptRelayTest, TheMainScriptHearsWhenAllOthersHaveTheFinalWeights) {
  make("bsp", 3);
  servers_in();
  for (std::uint32_t w = 0; w < 3; ++w) step_in(worker_node({w}), joining(100 + w, 1));
  const auto say_result = [&](std::uint32_t worker, std::uint64_t at) {
    const protocol::TrainingResult result{.step = at, .is_final = worker == 0};
    return sent<protocol::TrainingResult>(step_in(worker_node({worker}), result)).size();
  };
  EXPECT_EQ(say_result(1, 7), 0U);
  EXPECT_EQ(say_result(2, 6), 0U);
  EXPECT_EQ(say_result(0, 7), 2U);
  say_result(2, 7);
  EXPECT_EQ(say_result(0, 7), 3U);
}

}  // namespace paceline::parameter_server::coordinator_test
