#include <cmath>

#include "tests/fixtures/parameter_server/coordinator/testing.h"

// The simulator tries the faults of honest hosts. These workers offer what the run must not take.
namespace paceline::parameter_server::coordinator_test {

class RestoreTest : public CoordinatorTest {
 protected:
  // Worker w has the weights of version w + 1. The host of worker 2 is not trusted.
  RestoreTest() {
    options_.history = {.term = 1, .restores = true};
    for (std::uint32_t w = 0; w < 3; ++w)
      options_.machines.push_back({.first_worker = w, .workers = 1, .id = w, .is_trusted = w != 2});
    make("asp", 3);
    for (const std::uint32_t w : {2U, 0U, 1U}) {
      protocol::Join join = joining(100 + w, 1);
      join.cached = {w + 1, {w + 1, 0, {{0, w + 1}}}};
      asked_ = sent<protocol::FetchWeights>(step_in(worker_node({w}), join));
    }
  }
  void send(std::uint32_t worker, std::uint64_t offset, const std::vector<float>& values) {
    const protocol::Chunk chunk{worker + 1, offset};
    asked_ =
        sent<protocol::FetchWeights>(step(from(worker_node({worker}), chunk, payload_of(values))));
  }

  std::vector<protocol::FetchWeights> asked_;
};

TEST_F(RestoreTest, TakesTheNewestTrustedWeightsPieceByPiece) {
  EXPECT_THAT(asked_, ElementsAre(protocol::FetchWeights{2, 0}));
  send(2, 0, std::vector<float>(10));
  for (int copies = 0; copies < 2; ++copies) send(1, 0, {0, 1, 2, 3});
  send(1, 16, {4, 5, 6, 7, 8, 9});
  ASSERT_TRUE(coordinator_->first_model());
  EXPECT_THAT(core::parameters_of(*coordinator_->first_model()),
              ElementsAre(0, 1, 2, 3, 4, 5, 6, 7, 8, 9));
}

TEST_F(RestoreTest, TurnsToTheNextWorkerAfterGarbage) {
  send(1, 0, std::vector<float>(10, NAN));
  EXPECT_THAT(asked_, ElementsAre(protocol::FetchWeights{1, 0}));
  send(0, 0, std::vector<float>(11));
  EXPECT_FALSE(coordinator_->first_model());
}

TEST_F(RestoreTest, TurnsToTheNextWorkerAfterSilence) {
  for (asked_.clear(); asked_.empty() && now_ < seconds(60); now_ += seconds(1))
    asked_ = sent<protocol::FetchWeights>(step(core::TimerFired{core::TimerId::Tick}));
  EXPECT_THAT(asked_, ElementsAre(protocol::FetchWeights{1, 0}));
}

}  // namespace paceline::parameter_server::coordinator_test
