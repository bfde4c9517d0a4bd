#include "paceline/python_bridge/exchange.h"

#include <atomic>
#include <thread>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace paceline::python_bridge {
namespace exchange_test {

using testing::ElementsAre;
using Answer = Exchange::Answer;

constexpr std::uint64_t kBatches = 10;  // in an epoch

class ExchangeTest : public testing::Test {
 protected:
  // Reads and writes the model when it is told to, as the Python package does.
  Answer next(std::uint64_t until = 2 * kBatches) {
    while (true) {
      const Answer answer = exchange_.next(until, position_);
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
      } else if (answer == Answer::Wait) {
        continue;
      } else {
        return answer;
      }
      exchange_.done();
    }
  }

  Result<parameter_server::BatchResult> step(std::uint64_t position) {
    const std::vector<float> newest = {10, 20, 30};
    const std::vector shards{std::span(newest).first(1), std::span(newest).last(2)};
    return exchange_.compute_gradient({0, position, 1, cancelled_}, shards, {});
  }

  std::vector<std::uint64_t> upcoming(std::size_t most) {
    std::vector<std::uint64_t> begins;
    for (const protocol::Range& batch : exchange_.upcoming(most)) begins.push_back(batch.begin);
    return begins;
  }

  std::vector<float> model_ = {1, 2, 3};
  protocol::Range position_;
  std::atomic<bool> cancelled_ = false;
  Exchange exchange_{{.tensors = {{.name = "w", .shape = {3}}}, .dataset_size = kBatches}};
};

TEST_F(ExchangeTest, TheWorkerWaitsForTheScriptAndTheScriptForTheWorker) {
  std::thread worker([&] {
    EXPECT_TRUE(step(13));
    exchange_.end({ExitCode::Ok, "enough"});
  });
  EXPECT_EQ(next(kBatches), Answer::Return) << "the batch is of the next epoch";
  EXPECT_EQ(next(), Answer::Train);
  EXPECT_EQ(position_.begin, 13U);
  EXPECT_THAT(model_, ElementsAre(10, 20, 30));
  exchange_.end_step({{.rate = 0.25F}}, {}, {});
  EXPECT_EQ(next(), Answer::Over);
  worker.join();
  EXPECT_EQ(exchange_.ending().why, "enough");
}

TEST_F(ExchangeTest, AGradientComesWithItsLearningRates) {
  std::vector<float> first(3), gradient(3, 9);
  std::thread worker([&] {
    exchange_.initial_parameters(first);
    const std::span<const float> from(first);
    const std::vector into{std::span(gradient).first(2), std::span(gradient).last(1)};
    const auto result = exchange_.compute_gradient({0, 0, 1, cancelled_}, {&from, 1}, into);
    EXPECT_THAT(result.value().hyperparameters, ElementsAre(protocol::Hyperparameters{0.25F}));
    EXPECT_EQ(result.value().squared_norm, 5);
    exchange_.end({ExitCode::Ok, "enough"});
  });
  EXPECT_EQ(next(), Answer::Train);
  EXPECT_THAT(first, ElementsAre(1, 2, 3));
  using processing::TensorView;
  exchange_.write(std::vector{TensorView{.values = model_.data(), .count = 3}}, 7);  // Withdrawn.
  exchange_.write(
      std::vector{TensorView{.count = 1}, {.values = model_.data(), .offset = 1, .count = 2}}, 1);
  exchange_.end_step({{.rate = 0.25F}}, {}, {});
  EXPECT_EQ(next(), Answer::Over);
  worker.join();
  EXPECT_THAT(gradient, ElementsAre(0, 1, 2));
}

TEST_F(ExchangeTest, AGradientThatIsNotFiniteInFloat32Fails) {
  std::vector<float> gradient(3);
  std::thread worker([&] {
    const std::span<const float> from(gradient);
    const std::span into(gradient);
    const auto result = exchange_.compute_gradient({0, 0, 1, cancelled_}, {&from, 1}, {&into, 1});
    EXPECT_EQ(result ? "" : result.error().what, "the gradient is not finite");
  });
  EXPECT_EQ(next(), Answer::Train);
  double values[] = {1, 1e60, 1};
  exchange_.write(std::vector{processing::TensorView{values, kernels::Element::Float64, 0, 3}}, 1);
  exchange_.end_step({{.rate = 0.25F}}, {}, {});
  worker.join();
}

TEST_F(ExchangeTest, TheLoaderLearnsWhichBatchesComeAfterTheCurrentOne) {
  exchange_.leased({.incarnation = 1, .samples = {0, {{8, 1}, {2, 3}, {11, 2}}}});
  std::thread worker([&] { EXPECT_FALSE(step(3)); });
  EXPECT_EQ(next(), Answer::Train);
  EXPECT_THAT(upcoming(9), ElementsAre(4, 11, 12));
  EXPECT_THAT(upcoming(2), ElementsAre(4, 11));
  exchange_.leased({.incarnation = 1, .samples = {3, {{4, 1}, {11, 1}}}});
  EXPECT_THAT(upcoming(9), ElementsAre(4, 11)) << "the lease has dropped the current one";
  exchange_.leased({});
  EXPECT_THAT(upcoming(9), ElementsAre()) << "the coordinator is gone";
  cancelled_ = true;
  exchange_.end_step({{.rate = 0.25F}}, {}, {});
  worker.join();
}

}  // namespace exchange_test
}  // namespace paceline::python_bridge
