#include "paceline/trainers/embedded/exchange.h"

#include <numeric>
#include <thread>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace paceline::script {
namespace exchange_test {

using testing::ElementsAre;
using Answer = Exchange::Answer;

constexpr std::uint64_t kBatches = 10;  // in an epoch

protocol::Lease lease(std::uint64_t begin, std::uint64_t count, std::uint64_t used, bool more) {
  return {.incarnation = 1, .samples = {used, {{begin, count}}}, .more = more};
}

class ExchangeTest : public testing::Test {
 protected:
  // As script.py does it: adds 1 to each parameter and reads or writes the model when it is told
  // to.
  Answer until_it_is_answered(const std::function<Answer()>& ask) {
    while (true) {
      const Answer answer = ask();
      if (answer == Answer::Read) {
        auto from = model_.cbegin();
        for (const std::span<float> place : exchange_.views()) {
          for (float& value : place) value = *from++;
        }
      } else if (answer == Answer::Write) {
        auto to = model_.begin();
        for (const std::span<float> place : exchange_.views()) {
          to = std::ranges::copy(place, to).out;
        }
      } else if (answer == Answer::Gradient) {
        for (const std::span<float> place : exchange_.views()) std::ranges::fill(place, 0.5F);
      } else {
        return answer;
      }
      exchange_.copied({0.25F});
    }
  }

  Result<core::BatchResult> step(std::uint64_t position) {
    return exchange_.local_step({0, position, 1, cancelled_}, 0);
  }

  std::vector<float> model_ = {1, 2, 3};
  std::atomic<bool> cancelled_ = false;
  Exchange exchange_{{.tensors = {{.name = "w", .shape = {3}}}, .dataset_size = kBatches}};
};

TEST_F(ExchangeTest, TheWorkerWaitsForTheScriptAndTheScriptForTheWorker) {
  std::vector<float> pushed(3);
  std::thread worker([&] {
    std::vector<float> merged = {10, 20, 30};
    exchange_.load_model(std::vector{std::span(merged).first(1), std::span(merged).last(2)});
    EXPECT_TRUE(step(13));
    exchange_.read_model(std::vector{std::span(pushed).first(2), std::span(pushed).last(1)});
    exchange_.end({ExitCode::Ok, "enough"});
  });
  std::uint64_t epoch = 0;
  const auto next = [&] { return exchange_.next_step(epoch); };
  EXPECT_EQ(until_it_is_answered(next), Answer::Yes);
  EXPECT_EQ(epoch, 1U);
  EXPECT_THAT(model_, ElementsAre(10, 20, 30)) << "what was merged is there before the step";
  for (float& parameter : model_) ++parameter;
  exchange_.stepped();
  EXPECT_EQ(until_it_is_answered(next), Answer::Over);
  worker.join();
  EXPECT_THAT(pushed, ElementsAre(11, 21, 31));
  EXPECT_EQ(exchange_.ending().why, "enough");
}

TEST_F(ExchangeTest, AGradientComesWithItsLearningRates) {
  std::vector<float> first(3), gradient(3);
  std::thread worker([&] {
    exchange_.initial_parameters(first);
    const std::span<const float> from(first);
    const std::span<float> into(gradient);
    const auto result = exchange_.compute_gradient({0, 0, 1, cancelled_}, {&from, 1}, {&into, 1});
    EXPECT_THAT(result.value().rates, ElementsAre(0.25F));
    exchange_.end({ExitCode::Ok, "enough"});
  });
  std::uint64_t epoch = 0;
  const auto next = [&] { return exchange_.next_step(epoch); };
  EXPECT_EQ(until_it_is_answered(next), Answer::Yes);
  EXPECT_THAT(first, ElementsAre(1, 2, 3));
  exchange_.stepped();
  EXPECT_EQ(until_it_is_answered(next), Answer::Over);
  worker.join();
  EXPECT_THAT(gradient, ElementsAre(0.5F, 0.5F, 0.5F));
}

TEST_F(ExchangeTest, TheScriptHearsThatNobodyWantsItsGradient) {
  std::thread worker([&] { EXPECT_TRUE(step(0)); });
  std::uint64_t epoch = 0;
  EXPECT_EQ(exchange_.next_step(epoch), Answer::Yes);
  EXPECT_FALSE(exchange_.is_cancelled());
  cancelled_ = true;
  EXPECT_TRUE(exchange_.is_cancelled());
  exchange_.stepped();
  worker.join();
  EXPECT_FALSE(exchange_.is_cancelled()) << "the next step is wanted";
}

TEST_F(ExchangeTest, TheLoaderReadsAheadToTheEndOfTheEpoch) {
  std::uint64_t batch = 0;
  const auto next = [&](std::uint64_t epoch) { return exchange_.next_batch(epoch, false, batch); };
  exchange_.leased(lease(8, 3, 0, true));
  for (const std::uint64_t expected : {8U, 9U}) {
    EXPECT_EQ(next(0), Answer::Yes);
    EXPECT_EQ(batch, expected);
  }
  EXPECT_EQ(next(0), Answer::No) << "the next one is of another epoch";
  EXPECT_EQ(next(1), Answer::Yes);
  EXPECT_EQ(batch, 10U);
  exchange_.leased(lease(10, 1, 2, false));
  EXPECT_EQ(next(1), Answer::No) << "there is no more to wait for";
}

TEST_F(ExchangeTest, AnEpochGoesOnWhileTheCoordinatorIsGone) {
  std::uint64_t batch = 0;
  std::uint64_t epoch = 0;
  exchange_.leased(lease(2, 5, 0, true));
  std::thread worker([&] { EXPECT_FALSE(step(2)) << "nobody makes it"; });
  EXPECT_EQ(exchange_.next_step(epoch), Answer::Yes);
  EXPECT_EQ(exchange_.next_batch(0, false, batch), Answer::Yes);
  exchange_.leased({});
  EXPECT_EQ(exchange_.next_batch(0, false, batch), Answer::Late) << "not the end";
  exchange_.leased({.incarnation = 2, .samples = {0, {{4, 3}}}, .more = true});
  EXPECT_EQ(exchange_.next_batch(0, false, batch), Answer::Yes);
  EXPECT_EQ(batch, 4U);
  exchange_.end({ExitCode::Ok, "over"});
  worker.join();
}

TEST_F(ExchangeTest, AStepWhoseBatchTheScriptNeverReadsIsDropped) {
  std::thread worker([&] {
    EXPECT_FALSE(step(5)) << "the coordinator dies before 5 is read";
    EXPECT_TRUE(step(7));
  });
  std::uint64_t epoch = 0;
  std::uint64_t batch = 0;
  EXPECT_EQ(exchange_.next_step(epoch), Answer::Yes);
  exchange_.leased({});
  exchange_.leased(lease(7, 1, 0, true));
  EXPECT_EQ(exchange_.next_batch(0, true, batch), Answer::Yes);
  EXPECT_EQ(batch, 7U);
  while (exchange_.begun() != 8) std::this_thread::yield();
  exchange_.stepped();
  worker.join();
}

TEST_F(ExchangeTest, ANewLoopReadsAgainWhatWasNotTrained) {
  std::uint64_t batch = 0;
  std::uint64_t epoch = 0;
  exchange_.leased(lease(2, 5, 0, true));
  std::thread worker([&] { EXPECT_FALSE(step(3)) << "nobody makes it"; });
  EXPECT_EQ(exchange_.next_step(epoch), Answer::Yes);
  for (int i = 0; i < 4; ++i) EXPECT_EQ(exchange_.next_batch(0, false, batch), Answer::Yes);
  EXPECT_EQ(batch, 5U);
  EXPECT_EQ(exchange_.next_batch(0, true, batch), Answer::Yes);
  EXPECT_EQ(batch, 3U) << "from the one that is to be trained next";
  exchange_.end({ExitCode::Ok, "over"});
  worker.join();
}

}  // namespace exchange_test
}  // namespace paceline::script
