#include "paceline/parameter_server/push/coded/library.h"
#include "tests/fixtures/parameter_server/coordinator/testing.h"

namespace paceline::parameter_server::coded::corrupt_main_test {

using namespace coordinator_test;
using CorruptMainTest = CoordinatorTest;

// The run cannot remove the main worker. A new code would employ it again, without end.
TEST_F(CorruptMainTest, EndsARunWhoseCodeNeedsIt) {
  options_.code = "uncoded";
  options_.codes = &library();
  options_.stream_unit = StreamUnit::Batches;
  options_.timeouts.workers = milliseconds(400);
  make("bsp", 2, 0);
  start();
  held({{1}, 2, 0}, 4);
  Incarnation incarnation = 1;
  for (std::uint64_t strike = 1; strike <= 3; ++strike) {
    for (const std::uint32_t server : {0U, 1U})
      say(server_node(server), protocol::PushCorrupt{{{0}, incarnation, 0}, "it is not finite"});
    EXPECT_THAT(stats().alerts, SizeIs(strike));
    incarnation = sent<protocol::Welcome>(join(0, 100, 1 + strike)).at(0).incarnation;
    say(worker_node({0}), protocol::Ready{incarnation});
  }
  now_ += milliseconds(500);
  EXPECT_FALSE(stop_of(step(core::TimerFired{core::TimerId::Tick})));
  EXPECT_THAT(stats().failure, HasSubstr("the gradient code needs worker 0"));
  EXPECT_THAT(all_of<core::Save>(give_the_model(0)), SizeIs(1));
}

}  // namespace paceline::parameter_server::coded::corrupt_main_test
