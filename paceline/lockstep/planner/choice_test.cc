#include "paceline/lockstep/planner/choice.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace paceline::lockstep {
namespace {

using protocol::Mode;
using ::testing::ElementsAre;
using ::testing::EndsWith;
using ::testing::HasSubstr;
using ::testing::Pair;

// A batch of 16 samples takes 160 ms at speed 1, and the model has 4 MB.
struct Choice : ::testing::Test {
  void add(double speed, double fixed_share = 0, double megabits = 0) {
    const double whole = 0.16 / speed;
    workers.push_back({.id = {static_cast<std::uint32_t>(workers.size())},
                       .time = sync::StepTime{whole * fixed_share, whole * (1 - fixed_share) / 16},
                       .is_on_trial = false,
                       .capacity = 16,
                       .link = megabits > 0 ? Link{0.01, 8e-6 / megabits} : Link{1e-4, 1e-10},
                       .is_remote = megabits > 0,
                       .has_weights = true,
                       .has_optimizer = true});
  }
  Plan chosen(const Plan& current = {}) { return choose(input, workers, current).value(); }
  std::string reason() { return explain(input, workers, chosen()); }
  static std::vector<std::uint64_t> shares_of(const Plan& plan) {
    std::vector<std::uint64_t> shares;
    for (const auto& [worker, share] : plan.shares) shares.push_back(share);
    return shares;
  }

  PlannerInput input{.batch = {16}, .float32_bytes = 4e6, .buckets = 16, .steps_left = 1e4};
  std::vector<Candidate> workers;
};

TEST_F(Choice, AFastNetworkGivesExactStepsAndAHopelessWorkerIsIdle) {
  for (const double speed : {1.0, 1.0, 1.0, 1.0 / 3, 1.0 / 50}) add(speed);
  EXPECT_EQ(chosen().mode, Mode::Synchronous);
  EXPECT_THAT(shares_of(chosen()), ElementsAre(5, 5, 5, 1));
  EXPECT_THAT(reason(), HasSubstr("worker 4 is idle"));
}

TEST_F(Choice, SlowerLinksGiveFewerBitsAndThenRarerMerges) {
  input.user.merges = true;
  add(1);
  add(1, 0, 150);
  EXPECT_THAT(reason(), HasSubstr("at every step"));
  EXPECT_NEAR(chosen().encoding.bits, 0.9, 0.07) << "the link would carry 8, but coding takes time";
  workers[1].link.seconds_per_byte *= 20;
  EXPECT_NEAR(chosen().encoding.bits, 0.4, 0.07);
  EXPECT_EQ(chosen().steps, 1U);
  workers[1].link.round_trip = 0.1;
  const Plan plan = chosen();
  EXPECT_EQ(plan.steps, 3U);
  workers[1].link.seconds_per_byte *= 1000;
  EXPECT_EQ(chosen(plan).mode, Mode::Local);
}

TEST_F(Choice, ModelsOfRealSizeMergeAtEveryStep) {
  input.user.merges = true;
  for (const auto& [weights, step, megabits] :
       {std::tuple(26e6, 0.3, 1000), {42e6, 0.9, 1000}, {124e6, 2.5, 1000}, {42e6, 0.9, 100}}) {
    workers.clear();
    add(0.16 / step, 0.1);
    add(0.16 / step, 0.1, megabits / 2.0);  // The probes have found half of the bandwidth.
    input.float32_bytes = 4 * weights;
    for (Candidate& worker : workers) worker.overheads[Traffic::Merges] = 2.5e-9 * weights;
    EXPECT_THAT(reason(), HasSubstr("at every step"));
    EXPECT_GE(chosen().encoding.bits, 0.25);
  }
}

TEST_F(Choice, TheReasonForASlowLinkEstimatesTheOptionsThatTheScriptMayUse) {
  add(1);
  add(1, 0, 40);
  EXPECT_THAT(reason(),
              HasSubstr("a faster network would help. Or try --sync dssp (up to 1.6 times "
                        "as fast) or --merge (up to 2.0 times as fast)"));
  input.suits_merges = false;
  EXPECT_THAT(reason(),
              EndsWith("--sync dssp (up to 1.6 times as fast), which changes the result"));
  input.suits_servers = false;
  EXPECT_THAT(reason(), EndsWith("would help"));
  input.suits_merges = input.suits_servers = input.user.is_exact = true;
  EXPECT_THAT(reason(), EndsWith("would help"));
  input.user.is_exact = false;
  workers[1].link.seconds_per_byte *= 2;
  EXPECT_THAT(reason(), HasSubstr("Or try --merge"));
}

TEST_F(Choice, OnlyGradientsThatLeaveTheHostAreRoundedAndOnlyIfTheUserAllowsIt) {
  const auto compression = [&] { return chosen(chosen()).encoding.compression; };
  add(1);
  add(1, 0, 1000);
  const Plan wide = chosen();
  EXPECT_EQ(wide.encoding.compression, Compression::Float32);
  input.computes_in_bfloat16 = true;
  EXPECT_EQ(chosen(wide).encoding.compression, Compression::BFloat16);
  EXPECT_THAT(reason(), HasSubstr("over TLS in bfloat16"));
  for (const UserChoices& user :
       {UserChoices{.is_exact = true}, {.compression = Compression::Float32}}) {
    input.user = user;
    EXPECT_EQ(compression(), Compression::Float32);
  }
  input.user = {};
  workers[1].is_remote = false;
  EXPECT_EQ(compression(), Compression::Float32);
}

// The whole step takes 1.6 s, and the gradient 1 s on the link.
TEST_F(Choice, WorkersTryALargeModelIfTheWireAloneAllowsAGain) {
  add(0.1);
  add(0.1, 0, 4000);
  workers[0].link = {};
  input.float32_bytes = 4 * 124e6;
  input.first_share = 0.31;
  input.buckets = 119;
  EXPECT_NEAR(chosen().step_seconds, 0.8 + 1.01 - 0.53, 0.01);
  workers[1].overheads[Traffic::Gradients] = 0.8;
  EXPECT_EQ(chosen().mode, Mode::Alone);
}

TEST_F(Choice, OneWorkerTrainsOnASlowLinkUnlessTheGradientsAreNarrow) {
  add(1);
  add(1, 0, 200);
  EXPECT_EQ(chosen().mode, Mode::Alone);
  input.has_bfloat16_weights = true;
  workers[1].link.seconds_per_byte /= 2;
  EXPECT_EQ(chosen().encoding.compression, Compression::BFloat16);
}

TEST_F(Choice, SlowCopiesFromADeviceCountAsExchange) {
  add(1);
  add(1);
  for (Candidate& worker : workers) worker.overheads[Traffic::Gradients] = 0.1;
  EXPECT_THAT(reason(), HasSubstr("alone, because an exchange takes 101 ms"));
}

TEST_F(Choice, AnIdenticalWorkerIsNotCalledSlow) {
  add(1);  // It has made only whole steps, so its fixed cost is unknown.
  add(1, 0.99);
  workers[1].overheads[Traffic::Gradients] = 0.003;
  EXPECT_THAT(reason(), HasSubstr("ms for 6% of a batch, and a whole step takes 160 ms"));
  workers.clear();
  add(80);
  add(80);
  workers[1].overheads[Traffic::Gradients] = 0.003;
  EXPECT_THAT(reason(), HasSubstr("alone, because a step of 2.0 ms is too short to share"));
}

TEST_F(Choice, AWorkerIsNotWorthACopyThatOutlastsItsGain) {
  add(1);
  add(1, 0, 1000);
  workers[1].has_weights = workers[1].has_optimizer = false;
  EXPECT_EQ(chosen().mode, Mode::Synchronous);
  input.steps_left = 2;
  EXPECT_EQ(chosen().mode, Mode::Alone);
}

TEST_F(Choice, OnlyTheMainWorkerTrainsAloneEvenIfAFarOneIsFaster) {
  add(1);
  add(2, 0, 10);
  workers[0].is_main = true;
  EXPECT_THAT(chosen().shares, ElementsAre(Pair(WorkerId{0}, 16)));
}

TEST_F(Choice, AUserGetsAllWorkersEvenIfASmallerBatchIsHardlyFaster) {
  for (int i = 0; i < 4; ++i) add(1, 0.98);
  input.user.forces_sharing = true;
  EXPECT_EQ(chosen().mode, Mode::Synchronous);
  EXPECT_EQ(chosen().shares.size(), 4U);
}

TEST_F(Choice, OnlyForcedSharingKeepsAWorkerThatDelaysEachStep) {
  add(1);
  add(1, 0, 10);
  add(0.01);
  EXPECT_EQ(chosen().shares.size(), 1U);
  EXPECT_EQ(choose_together(input, workers).value().shares.size(), 2U);
  input.user.forces_sharing = true;
  EXPECT_EQ(chosen().shares.size(), 3U);
}

TEST_F(Choice, OneWorkerTrainsAWholeBatchWhateverTheUserAsksFor) {
  for (int i = 0; i < 4; ++i) add(1);
  input.batch.min_part = 16;
  for (const UserChoices& user : std::vector<UserChoices>{
           {}, {.merges = true}, {.must_split = true}, {.forces_sharing = true}}) {
    input.user = user;
    EXPECT_EQ(reason(), "worker 0 trains alone, because its batch cannot be divided");
  }
}

TEST_F(Choice, AnIdleWorkerGetsTheReasonThatKeepsItOut) {
  add(1);
  add(1);
  add(1);
  input.may_share = false;
  input.timed = {.shared = 0.2, .alone = 0.16};
  EXPECT_THAT(reason(),
              HasSubstr("alone, because a shared step took 200 ms, and a step alone 160"));
  input.may_share = true;
  input.timed.reset();
  input.epoch_steps = 10;
  workers[1].epoch_delay = workers[2].epoch_delay = 2;
  EXPECT_THAT(reason(), HasSubstr("between epochs than it saves"));
  workers[1].epoch_delay = 0;
  EXPECT_THAT(reason(), HasSubstr("worker 2 is idle"));
  input.steps_left = 1;
  workers.pop_back();
  workers[1].has_weights = false;
  workers[1].link.seconds_per_byte = 1e-8;
  workers[1].link.round_trip = 0.01;
  EXPECT_THAT(reason(), HasSubstr("too few steps remain"));
}

TEST_F(Choice, WorkersShareWholeMicroBatches) {
  add(1);
  add(0.6);
  input.batch = batching_of({.global_batch = 16, .min_part = 4, .grain = 4}, {});
  EXPECT_THAT(shares_of(chosen()), ElementsAre(12, 4));
  EXPECT_THAT(reason(), HasSubstr("share the batches of each step"));
}

TEST_F(Choice, ANewWorkerBeginsWithTheSmallestPart) {
  add(1);
  add(1);
  workers[1].time.reset();
  workers[1].is_on_trial = true;
  EXPECT_THAT(shares_of(chosen()), ElementsAre(15, 1));
  input.batch.prefers_pairs = true;
  EXPECT_THAT(shares_of(chosen()), ElementsAre(14, 2));
  workers[1].bound = sync::StepTime{0, 0.025};
  EXPECT_THAT(shares_of(chosen()), ElementsAre(12, 4));
  workers[1].bound = sync::StepTime{0, 0.008};
  EXPECT_THAT(shares_of(chosen()), ElementsAre(8, 8));
}

TEST_F(Choice, PartsAreEvenWhereThatCostsLittle) {
  input.batch.prefers_pairs = true;
  add(1);
  add(0.5);
  EXPECT_THAT(shares_of(chosen()), ElementsAre(11, 5));
  workers[1].time->per_sample = 0.0185;
  EXPECT_THAT(shares_of(chosen()), ElementsAre(10, 6));
}

TEST_F(Choice, SlowFirstStepsOnSmallPartsDoNotMakeAWorkerTrainAlone) {
  add(1);
  add(4, 0.99);  // Parts of one and two samples have both taken 40 ms.
  workers[0].largest_part = 15;
  workers[1].largest_part = 2;
  EXPECT_THAT(shares_of(chosen()), ElementsAre(9, 7));
  workers[1].largest_part = 16;
  EXPECT_THAT(chosen().shares, ElementsAre(Pair(WorkerId{1}, 16)));
}

TEST_F(Choice, NoiseDoesNotMoveTheShares) {
  input.batch.samples = 160;
  add(10);
  add(10);
  for (Candidate& worker : workers) worker.capacity = 160;
  const Plan plan = chosen();
  workers[1].time->per_sample *= 1.04;
  EXPECT_EQ(chosen(plan).shares, plan.shares);
  workers[1].time->per_sample *= 1.2;
  EXPECT_LT(chosen(plan).shares.at({1}), 75U);
  workers[1].noise = 0.25;
  EXPECT_EQ(chosen(plan).shares, plan.shares);
}

}  // namespace
}  // namespace paceline::lockstep
