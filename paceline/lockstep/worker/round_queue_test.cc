#include <functional>

#include "paceline/lockstep/worker/worker_test.h"

namespace paceline::lockstep::round_queue_test {

using RoundQueueTest = WorkerFixture;

TEST_F(RoundQueueTest, RefusesOldRoundsAndAChangeOfModeWithoutABarrier) {
  EXPECT_TRUE(worker.rounds().take(round(2, Mode::Synchronous)));
  EXPECT_FALSE(worker.rounds().take(round(2, Mode::Synchronous)));
  EXPECT_FALSE(worker.rounds().take(round(3, Mode::Local)));
  worker.rounds().abandon(2);
  EXPECT_TRUE(worker.rounds().take(round(3, Mode::Local)));
}

// Neither a script nor a coordinator may fail a check, whatever the order of their calls.
TEST_F(RoundQueueTest, SurvivesCallsInAnyOrder) {
  Rng random(1);
  std::uint64_t newest = 0;
  const auto first = [&] { return worker.rounds().released() + 1; };
  const auto assign = [&] {
    protocol::Assign drawn =
        round(position().step + 1 + random.next() % 2, static_cast<Mode>(random.next() % 5));
    drawn.round = ++newest;
    drawn.steps += random.next() % 2;
    if (random.next() % 4 == 3) drawn.replay = {.round = 1};
    worker.rounds().take(drawn);
  };
  const std::vector<std::function<void()>> calls{
      assign,
      [&] { commit(first(), 0); },
      [&] { receive(protocol::Abandon{first() + random.next() % 16}); },
      [&] { worker.loop().next(0, 1U << 20U); },
      [&] { worker.loop().flush(); },
      [&] {
        const Merger& merger = worker.script().merger;
        if (merger.has_tasks() && merger.task().out)
          merger.task().out->write(std::vector<std::byte>(4));
        worker.loop().end_task(0);
      },
      [&] { worker.loop().await_mean(); },
      [&] { worker.loop().end_step(); },
      [&] { worker.loop().abort_step(); },
      [&] {
        if (auto* step = worker.rounds().gradient_step()) step->ready(random.next() % 4, 1);
      },
      [&] {
        if (auto* step = worker.rounds().step()) step->may_apply(1);
      },
      [&] {
        if (auto* step = worker.rounds().step()) step->forbid_abort();
      }};
  for (int i = 0; i < 100'000; ++i) {
    shared() = 0;
    calls[random.next() % calls.size()]();
  }
  EXPECT_FALSE(worker.link().ending());
  EXPECT_GT(position().step, 100U);
}

}  // namespace paceline::lockstep::round_queue_test
