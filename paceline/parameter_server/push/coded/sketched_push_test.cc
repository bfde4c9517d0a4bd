// Sketches that turn out to be too small, between one server and two workers who both must answer.
#include "paceline/parameter_server/push/coded/sketched_push.h"

#include "paceline/base/random.h"
#include "paceline/parameter_server/push/coded/library.h"
#include "paceline/parameter_server/push/model_trainer.h"
#include "paceline/parameter_server/server/server.h"
#include "tests/fixtures/core/testing.h"

namespace paceline::parameter_server::coded {
namespace sketched_push_test {

using namespace core::testing;
using core::Outputs;
using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::IsEmpty;
using ::testing::SizeIs;

// A layer of 20 x 16 and a vector of 3. Of each sample a random gradient, which has full rank.
class RandomSource final : public core::GradientSource {
 public:
  std::uint64_t parameter_count() const override { return 323; }
  std::vector<Tensor> tensors() const override { return {{.shape = {20, 16}}, {.shape = {3}}}; }
  void initial_parameters(std::span<float>) override {}
  Result<core::GradientResult> gradient(const core::GradientTask& task) override {
    Rng rng(task.samples.front());
    for (float& value : task.gradient[0]) {
      value = static_cast<float>(rng.unit() - 0.5);
      sum[static_cast<std::size_t>(&value - task.gradient[0].data())] += value;
    }
    return core::GradientResult{.loss = 1};
  }
  std::vector<float> sum = std::vector<float>(323);
};

class SketchedPushTest : public ::testing::Test {
 protected:
  SketchedPushTest()
      : server_({.coordinator = "c", .address = "s", .process_id = 5, .codes = &library()}, pool_) {
    step(core::Started{});
    step(core::PeerUp{kCoordinator});
    step(from(kCoordinator,
              protocol::Configure{
                  .count = 323,
                  .optimizer_configs = {{.name = "sgd", .beta1 = 0.9, .beta2 = 0.999, .eps = 1e-8}},
                  .coding = kCoding,
                  .tensors = {{20, 16}, {3}},
                  .initialiser = WorkerId{0}}));
    step(from(worker_node({0}), protocol::Initialise{}, payload_of(std::vector<float>(323))));
    const auto begun = decide({.recipients = {{worker_node({0}), 1, 0}, {worker_node({1}), 2, 0}}});
    for (std::uint32_t w = 0; w < 2; ++w) {
      encoders_.push_back(*library().encoder({.worker = {w},

                                              .shards = {{0, "s", 0, 323}},
                                              .tensors = source_.tensors(),
                                              .coding = kCoding,
                                              .pool = &pool_}));
      computed_.push_back(compute(w, sent<protocol::Parameters>(begun).at(w)));
    }
  }
  core::GradientComputed compute(std::uint32_t worker, const protocol::Parameters& head) {
    const core::Compute compute{.count = 2,
                                .parameters = {payload_of(std::vector<float>(323))},
                                .heads = {head},
                                .encoder = encoders_[worker]};
    return carry_out(compute, trainer_, std::atomic<bool>(false));
  }
  core::Outputs step(const core::Input& input) {
    core::Outputs outputs = server_.step(now_, input);
    for (const core::Decode& decode : all_of<core::Decode>(outputs)) {
      EXPECT_THAT(sent<protocol::Held>(outputs), IsEmpty());
      decode.run();
      outputs = step(core::TimerFired{core::TimerId::Wake});
    }
    return outputs;
  }
  static PushId id(std::uint32_t worker) { return {{worker}, worker + 1, 0}; }
  core::Outputs give(std::uint32_t worker, std::optional<PushId> as = {}) {
    const core::PushPart& part = computed_[worker].parts.at(0);
    return step(from(worker_node({worker}),
                     protocol::Push{.push = as.value_or(id(worker)),
                                    .samples = 2,
                                    .mixing = part.mixing,
                                    .norm = computed_[worker].norm},
                     part.payload));
  }
  core::Outputs extend(const protocol::Extend& asked) {
    const auto more = carry_out(core::ComputeMore{0, asked, encoders_[asked.push.worker.value]});
    EXPECT_EQ(more.error, "");
    return step(from(worker_node(asked.push.worker), more.answer, more.payload));
  }
  core::Outputs decide(protocol::Decide decide) {
    decide.number = server_.decided() + 1;
    return step(from(kCoordinator, std::move(decide)));
  }
  // Both have pushed, and the ranks were not enough.
  std::vector<protocol::Extend> open() {
    give(0);
    return sent<protocol::Extend>(give(1));
  }

  inline static const protocol::Coding kCoding{"lowrank(uncoded),rank=1", 2, 7};
  HeapPool pool_;
  Server server_;
  Time now_{};
  RandomSource source_;
  ModelTrainer trainer_{source_, 10};
  std::vector<std::shared_ptr<GradientEncoder>> encoders_;
  std::vector<core::GradientComputed> computed_;
};

TEST_F(SketchedPushTest, ACorruptAnswerDoesNotCount) {
  const auto asked = open();
  extend(asked[0]);
  const auto more = carry_out(core::ComputeMore{0, asked[1], encoders_[1]});
  const std::vector<float> garbage(floats(more.payload).size(), 1e30F);
  const core::Outputs outputs = step(from(worker_node({1}), more.answer, payload_of(garbage)));
  EXPECT_THAT(sent<protocol::PushCorrupt>(outputs), SizeIs(1));
  EXPECT_THAT(sent<protocol::Held>(extend(asked[1])), SizeIs(1));
}

TEST_F(SketchedPushTest, TheCoordinatorHearsOfTheLastPushOnceTheSumIsThere) {
  EXPECT_THAT(sent<protocol::Held>(give(0)), SizeIs(1));
  core::Outputs outputs = give(1);
  EXPECT_THAT(sent<protocol::Held>(step(core::PeerUp{kCoordinator})), SizeIs(1)) << "the first one";
  const auto asked = sent<protocol::Extend>(outputs);
  ASSERT_THAT(asked, SizeIs(2));
  EXPECT_THAT(extend(asked[0]), IsEmpty());
  outputs = extend(asked[1]);
  EXPECT_EQ(sent<protocol::Held>(outputs)[0].push, id(1));
  const auto next = decide({.updates = {{{id(0), id(1)}, 2, 1, 0.5F, 1, std::nullopt}},
                            .recipients = {{worker_node({0}), 1, 1}}});
  for (std::size_t i = 0; i < 323; ++i) {
    EXPECT_NEAR(server_.parameters()[i], -0.25F * source_.sum[i], 1e-4F);
  }
  ASSERT_THAT(sent<protocol::Parameters>(next), SizeIs(1));
  EXPECT_THAT(sent<protocol::Parameters>(next)[0].ranks, ElementsAre(0, 0));
}

// A worker that is lost between two rounds is made good by itself: the superstep is still open.
TEST_F(SketchedPushTest, WhoeverComesBackBetweenTwoRoundsAnswersToo) {
  auto asked = open();
  extend(asked.at(0));
  const PushId again{{1}, 5, 0};
  const core::Outputs back = decide({.drop = {id(1)}, .recipients = {{worker_node({1}), 5, 0}}});
  computed_[1] = compute(1, sent<protocol::Parameters>(back).at(0));
  asked = sent<protocol::Extend>(back);
  ASSERT_THAT(asked, SizeIs(1));
  EXPECT_EQ(asked[0].push, again);
  EXPECT_THAT(sent<protocol::Held>(extend(asked[0])), IsEmpty()) << "its push is dropped";
  EXPECT_THAT(sent<protocol::Held>(give(1, again)), SizeIs(1));
}

TEST_F(SketchedPushTest, AsksAgainThoseWhoDoNotAnswerAndGivesUpOnceNobodyComputes) {
  const auto asked = open();
  extend(asked.at(0));
  now_ += seconds(2);
  const core::Outputs tick = step(core::TimerFired{core::TimerId::Tick});
  EXPECT_THAT(receivers<protocol::Extend>(tick), ElementsAre(worker_node({1})));
  EXPECT_THAT(sent<protocol::Held>(tick), SizeIs(1)) << "the first push again, not the second";
  // Incarnations that are not asked for, and the wrong size, change nothing.
  step(from(worker_node({1}), protocol::Extension{{{1}, 9, 0}}, payload_of({1})));
  step(from(worker_node({0}), protocol::Extension{asked[1].push}, payload_of({1})));
  const auto logs = all_of<core::Log>(
      step(from(worker_node({1}), protocol::Extension{asked[1].push}, payload_of({1}))));
  ASSERT_THAT(logs, SizeIs(1));
  EXPECT_THAT(logs[0].text, HasSubstr("has 4 bytes"));

  const auto stops_within = [&](Duration time) {
    for (const Time end = now_ + time; now_ < end; now_ += milliseconds(500)) {
      step(from(kCoordinator, protocol::Ping{1}));
      const auto stop = stop_of(step(core::TimerFired{core::TimerId::Tick}));
      if (stop) return stop->exit_code == ExitCode::Failed;
    }
    return false;
  };
  decide({.drop = {id(1)}, .recipients = {{worker_node({1}), 5, 0}}});
  EXPECT_FALSE(stops_within(seconds(100))) << "worker 1 computes";
  decide({.drop = {{{1}, 5, 0}}});
  EXPECT_FALSE(stops_within(seconds(29)));
  EXPECT_TRUE(stops_within(seconds(3)));
}

// Its parameters were lost, and pulled when the others had gone on: sketched at other ranks.
TEST_F(SketchedPushTest, WhatWasComputedAtAnotherVersionIsNoAnswer) {
  protocol::Extend asked = open().at(1);
  asked.version = 9;
  const auto more = carry_out(core::ComputeMore{0, asked, encoders_[1]});
  EXPECT_EQ(more.payload, nullptr);
  EXPECT_EQ(more.error, "");
}

TEST_F(SketchedPushTest, RefusesSketchesOfAnotherVersion) {
  computed_[1] = compute(1, {.version = 9, .ranks = {1, 0}});
  const auto refused = sent<protocol::PushRefused>(give(1));
  ASSERT_THAT(refused, SizeIs(1));
  EXPECT_THAT(refused[0].why, HasSubstr("another version"));
  EXPECT_FALSE(library().merger({.count = 10, .coding = kCoding, .tensors = {{3, 3}}}));
}

}  // namespace sketched_push_test
}  // namespace paceline::parameter_server::coded
