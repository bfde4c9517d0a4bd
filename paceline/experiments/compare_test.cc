#include "paceline/experiments/compare.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/base/hash.h"
#include "paceline/base/text.h"
#include "paceline/experiments/compare_json.h"
#include "paceline/experiments/winner.h"
#include "paceline/sim/quadratic.h"
#include "paceline/sync/registry.h"

namespace paceline::experiments {
namespace compare_test {

using ::testing::ElementsAre;
using ::testing::HasSubstr;

Machine one_by_one() {
  return {.run_all =
              [](std::size_t count, const auto& work) {
                for (std::size_t i = 0; i < count; ++i) work(i);
              },
          .processor_seconds = [] { return 0.0; }};
}

Machine backwards() {
  Machine machine = one_by_one();
  machine.run_all = [](std::size_t count, const auto& work) {
    while (count > 0) work(--count);
  };
  return machine;
}

const ClusterSpec& profile(std::string_view name) {
  const auto found = std::ranges::find(profiles(), name, &ClusterSpec::name);
  EXPECT_NE(found, profiles().end()) << name;
  return *found;
}

Experiment plain(std::initializer_list<const char*> policies) {
  Experiment experiment{.cluster = profile("uneven4"), .steps = 60};
  for (const char* policy : policies) experiment.candidates.push_back({.policy = policy});
  return experiment;
}

Comparison compared(const Experiment& experiment) {
  auto comparison = compare(experiment, one_by_one());
  EXPECT_TRUE(comparison.has_value()) << to_string(comparison.error());
  return std::move(*comparison);
}

// ---- four unequal workers, as an earlier study has them: 5,996 / 6,005 / 9,531 / 9,384 in 3,000
// s, idle 1.5% ----

TEST(Compare, UnevenWorkersMakeThePushesOfTheDossier) {
  Experiment experiment = plain({"bsp", "ssp:3", "asp", "elastic_bsp:15"});
  experiment.steps.reset();
  experiment.seconds = 3000;
  const Comparison comparison = compared(experiment);
  const double expected[] = {5996, 6005, 9531, 9384};
  for (std::size_t i = 0; i < 4; ++i) {
    const Outcome& outcome = comparison.policies[i].outcomes[0];
    EXPECT_NEAR(static_cast<double>(outcome.pushes), expected[i], 0.02 * expected[i]);
    EXPECT_DOUBLE_EQ(outcome.seconds, 3000);
  }
  EXPECT_LT(comparison.policies[3].outcomes[0].wait_share_mean, 0.02);
  EXPECT_NEAR(comparison.policies[0].outcomes[0].wait_share_mean, 0.325, 0.01);
  EXPECT_EQ(comparison.policies[2].outcomes[0].wait_share_mean, 0);
}

// A worker of d partitions computes d times as long and pushes 1 / m of a gradient; the slowest of
// four is not waited for.
TEST(Compare, CodesCostWhatTheyCompute) {
  Experiment experiment = plain({"bsp", "uncoded:d=2", "frc:s=1", "grouped:s=1,d=4"});
  experiment.seconds = 2000;
  experiment.steps.reset();
  const Comparison comparison = compared(experiment);
  const auto& of = [&](std::size_t i) -> const Outcome& {
    return comparison.policies[i].outcomes[0];
  };
  EXPECT_EQ(comparison.policies[3].policy, "grouped:s=1,d=4");
  const auto barriers = [&](std::size_t i) { return static_cast<double>(of(i).barriers); };
  EXPECT_NEAR(barriers(0) / barriers(1), 2, 0.05);            // all of d = 2 wait for the slowest
  EXPECT_NEAR(barriers(0) / barriers(2), 2 * 1.3 / 2, 0.12);  // the slower group's faster one
  EXPECT_NEAR(barriers(0) / barriers(3), 4 * 1.3 / 2, 0.2);
  const auto bytes = [&](std::size_t i) {
    return static_cast<double>(of(i).pushed_bytes) / static_cast<double>(of(i).pushes);
  };
  EXPECT_NEAR(bytes(2) / bytes(0), 1, 0.6);  // the late have pushed some that nobody wanted
  EXPECT_NEAR(bytes(3) / bytes(0), 1 / 3.0, 0.2);
}

TEST(Compare, CodesAreCandidatesOfTheirOwn) {
  EXPECT_THAT(*split_candidates("bsp,grouped:s=1,d=3,ssp:3,ye_abbe:s=1,frc:s=1"),
              ElementsAre("bsp", "grouped:s=1,d=3", "ssp:3", "ye_abbe:s=1", "frc:s=1"));
  EXPECT_THAT(*split_candidates("lowrank(grouped:s=1,d=3),rank=auto,bsp,lowrank(uncoded),rank=2"),
              ElementsAre("lowrank(grouped:s=1,d=3),rank=auto", "bsp", "lowrank(uncoded),rank=2"));
  EXPECT_EQ(*spelling_of({.policy = "grouped:s=1"}, 5), "grouped:s=1,d=2");
  EXPECT_THAT(*spelling_of({.policy = "lowrank(grouped:s=1)"}, 5),
              HasSubstr("lowrank(grouped:s=1,d=2),rank=auto"));
  EXPECT_THAT(compare(plain({"lowrank(grouped:s=1)"}), one_by_one()).error().what,
              HasSubstr("no layers to sketch where nothing is trained"));
  EXPECT_THAT(spelling_of({.policy = "frc:s=1"}, 5).error().fix, HasSubstr("4 or 6 workers"));
  EXPECT_FALSE(compare(plain({"crc:s=4"}), one_by_one()));
}

TEST(Compare, StepsAreAWorkersAndMakeThatManyPushesInAll) {
  const Comparison comparison = compared(plain({"bsp", "asp"}));
  for (const PolicyOutcome& policy : comparison.policies) {
    EXPECT_EQ(policy.outcomes[0].pushes, 240U);
  }
  EXPECT_THAT(comparison.policies[0].outcomes[0].steps, ElementsAre(60, 60, 60, 60));
  EXPECT_GT(comparison.policies[1].outcomes[0].steps[0], 70U);
  EXPECT_EQ(comparison.policies[0].outcomes[0].clock_gap_max, 1U);
  EXPECT_GT(comparison.policies[1].outcomes[0].clock_gap_max, 20U);
}

TEST(Compare, ASeedIsThatOfTheSpeedsAndOfTheBatches) {
  Experiment experiment = plain({"asp"});
  experiment.seeds = 2;
  const PolicyOutcome speeds = compared(experiment).policies[0];
  EXPECT_NE(speeds.outcomes[0].seconds, speeds.outcomes[1].seconds);
}

TEST(Compare, ABarrierIsAnUpdateOfMoreThanOne) {
  Experiment experiment = plain({"asp"});
  experiment.history = true;
  EXPECT_TRUE(compared(experiment).policies[0].history.at("timeline").at("barriers").empty());
}

TEST(Compare, DependsOnTheExperimentAlone) {
  Experiment experiment = plain({"ssp:3", "elastic_bsp"});
  experiment.seeds = 3;
  const auto text = [&](const Machine& machine) {
    return to_json(*compare(experiment, machine)).dump();
  };
  const std::string once = text(one_by_one());
  EXPECT_EQ(once, text(backwards()));
  experiment.first_seed = 2;
  EXPECT_NE(once, text(one_by_one()));
}

TEST(Compare, TheHashIsOfTheLinesOfTheFirstSeed) {
  Experiment experiment = plain({"asp", "bsp"});
  experiment.seeds = 2;
  std::vector<std::string> files(2);
  experiment.decisions = [&](std::size_t candidate, std::string_view line) {
    files[candidate] += cat(line, "\n");
  };
  const Comparison comparison = compared(experiment);
  for (std::size_t c = 0; c < 2; ++c) {
    EXPECT_EQ(comparison.policies[c].outcomes[0].decisions_sha256, sha256_hex(files[c]));
    EXPECT_EQ(comparison.policies[c].outcomes[1].decisions_sha256, "");
  }
}

// Returns the seconds that the report shows for a worker.
double shown(const PolicyOutcome& policy, std::size_t worker, const char* state) {
  return policy.history.at("status").at("workers").at(worker).at("seconds").at(state);
}

TEST(Compare, TheLanesAgreeWithTheMeasuredWaits) {
  Experiment experiment = plain({"bsp", "ssp:3", "elastic_bsp", "asp"});
  experiment.cluster.network.latency = from_seconds(0.01);
  experiment.steps.reset();  // Nobody runs out of samples, which wait_share does not count.
  experiment.seconds = 100;
  experiment.history = true;
  for (const PolicyOutcome& policy : compared(experiment).policies) {
    for (std::size_t w = 0; w < 4; ++w) {
      const double waited = shown(policy, w, "waiting");
      EXPECT_NEAR(waited, 100 * policy.outcomes[0].wait_share[w], 1e-6) << policy.policy;
      EXPECT_NEAR(shown(policy, w, "computing") + shown(policy, w, "sending") + waited, 100, 1e-6);
    }
  }
}

TEST(Compare, WhoWasGoneDidNotWait) {
  Experiment experiment = plain({"asp"});
  experiment.cluster.workers[0].presence = {{.joins = 0, .leaves = 3.5, .dies = true},
                                            {.joins = 40}};
  experiment.seconds = 60;
  experiment.steps.reset();
  experiment.history = true;
  const PolicyOutcome policy = compared(experiment).policies[0];
  EXPECT_NEAR(shown(policy, 0, "away"), 36.5, 0.5);
  EXPECT_NEAR(shown(policy, 0, "waiting"), 0, 0.5);
}

TEST(Compare, ALinkCostsTimeAndBytesAreThoseOfTheModel) {
  Experiment experiment = plain({"asp"});
  experiment.cluster.parameters = 1000;
  const Outcome free = compared(experiment).policies[0].outcomes[0];
  EXPECT_EQ(free.pushed_bytes, 240U * 4000);
  experiment.cluster.network.latency = from_seconds(0.1);
  experiment.cluster.network.bytes_per_second = 4000;
  const Outcome dear = compared(experiment).policies[0].outcomes[0];
  // A step more: release and pull, push and report: four ways, and two half models each way.
  EXPECT_GT(dear.seconds, 1.8 * free.seconds);
}

TEST(Compare, OnesOwnPolicyTakesPart) {
  Experiment experiment = plain({"bsp"});
  experiment.candidates.push_back({"mine", [] { return std::move(*sync::make_policy("bsp")); }});
  const Comparison comparison = compared(experiment);
  EXPECT_EQ(comparison.policies[1].policy, "mine");
  EXPECT_EQ(comparison.policies[1].outcomes[0].decisions_sha256,
            comparison.policies[0].outcomes[0].decisions_sha256);
}

TEST(Compare, NamesThePolicyThatIsNone) {
  const auto none = compare(plain({"bsp", "bps"}), one_by_one());
  ASSERT_FALSE(none.has_value());
  EXPECT_THAT(to_string(none.error()), HasSubstr("bps"));
}

// ---- real gradients: a quadratic objective ----

class QuadraticEvaluation final : public core::Evaluation {
 public:
  std::uint64_t parameter_count() const override { return 24; }
  Result<core::EvaluationResult> evaluate(std::span<const float> parameters) override {
    return core::EvaluationResult{.accuracy = sim::Quadratic::accuracy(parameters)};
  }
};

class Broken final : public core::GradientSource {
 public:
  std::uint64_t parameter_count() const override { return 24; }
  void initial_parameters(std::span<float> parameters) override {
    std::ranges::fill(parameters, 0.0F);
  }
  Result<core::GradientResult> gradient(const core::GradientTask&) override {
    return fail(Code::Corruption, "the data are gone");
  }
};

Experiment trained(std::initializer_list<const char*> policies) {
  Experiment experiment = plain(policies);
  experiment.steps.reset();
  experiment.training = Training{
      .run = {.samples = 2400, .batch_size = 4, .lr = 0.02, .evaluation = {.every_samples = 40}},
      .dataset_size = 500,
      .make = [](std::uint64_t) {
        return Result<Sources>(
            Sources{std::make_unique<sim::Quadratic>(24), std::make_unique<QuadraticEvaluation>()});
      }};
  return experiment;
}

TEST(Lockstep, LearnsWhatOneWorkerLearnsAloneAndSooner) {
  Experiment experiment = trained({"lockstep"});
  experiment.training->run.batch_size = 6;
  experiment.training->run.optimizer.momentum = 0.9;
  experiment.cluster.workers[1].presence = {{.joins = 10}};  // It needs the optimizer's state.
  const Outcome lockstep = compared(experiment).policies.at(0).outcomes[0];
  experiment.candidates = {{.policy = "bsp"}};
  experiment.training->run.batch_size = 24;
  experiment.cluster.workers.resize(1);
  const Outcome alone = compared(experiment).policies.at(0).outcomes[0];
  EXPECT_NEAR(lockstep.test_accuracy.value(), alone.test_accuracy.value(), 1e-5);
  // The cluster gives the time of a step, whatever its batch. So `alone` had four times the speed.
  EXPECT_LT(lockstep.seconds, 4 * alone.seconds / 2);
  EXPECT_GT(lockstep.steps[1], 50U);
}

TEST(Lockstep, UsesAWorkerAgainThatReturns) {
  for (const bool dies : {false, true}) {
    Experiment experiment = plain({"lockstep"});
    experiment.steps.reset();
    experiment.seconds = 40;
    experiment.cluster.workers[0].presence = {{.leaves = 5, .dies = dies}, {.joins = 15}};
    const Outcome outcome = compared(experiment).policies.at(0).outcomes[0];
    EXPECT_NEAR(outcome.batches_per_second, 2.7, 0.25);  // The speeds allow 2.93.
    EXPECT_LT(outcome.steps[0] + 15, outcome.steps[1]);
  }
}

TEST(Lockstep, TakesOverFromWorkersThatStall) {
  Experiment experiment = plain({"lockstep:take_over=false", "lockstep"});
  experiment.cluster = profile("stalls");
  const auto policies = compared(experiment).policies;
  EXPECT_GT(policies.at(0).outcomes[0].seconds, 1.1 * policies.at(1).outcomes[0].seconds);
}

TEST(Lockstep, RefusesAClusterThatIsTooLarge) {
  Experiment experiment = plain({"lockstep"});
  experiment.cluster = equal_cluster(65);
  EXPECT_THAT(compared(experiment).failed.at(0).error.what, HasSubstr("at most 64 workers"));
}

TEST(Train, GivesAccuracyAgainstVirtualSeconds) {
  Experiment experiment = trained({"bsp", "asp"});
  experiment.training->run.evaluation.target_accuracy = 0.5;
  const Comparison comparison = compared(experiment);
  EXPECT_TRUE(comparison.trained);
  for (const PolicyOutcome& policy : comparison.policies) {
    const Outcome& outcome = policy.outcomes[0];
    EXPECT_EQ(outcome.pushes, 600U);
    ASSERT_GT(outcome.evaluations.size(), 20U);
    EXPECT_EQ(outcome.test_accuracy, outcome.evaluations.back().accuracy);
    ASSERT_TRUE(outcome.seconds_to_target.has_value());
    EXPECT_EQ(outcome.pushed_bytes, 600U * 24 * 4);
  }
  EXPECT_LT(*comparison.policies[1].outcomes[0].seconds_to_target,
            *comparison.policies[0].outcomes[0].seconds_to_target);
}

TEST(Train, ASeedDrawsOtherBatches) {
  Experiment experiment = trained({"bsp"});
  experiment.seeds = 2;
  const PolicyOutcome policy = compared(experiment).policies[0];
  EXPECT_NE(policy.outcomes[0].test_accuracy, policy.outcomes[1].test_accuracy);
}

TEST(Train, ASourceThatFailsIsToldInItsWords) {
  Experiment experiment = trained({"bsp"});
  experiment.training->make = [](std::uint64_t) {
    return Result<Sources>(Sources{std::make_unique<Broken>(), nullptr});
  };
  const auto none = compare(experiment, one_by_one());
  ASSERT_TRUE(none.has_value());
  EXPECT_TRUE(none->policies.empty());
  ASSERT_EQ(none->failed.size(), 1U);
  EXPECT_THAT(to_string(none->failed[0].error), HasSubstr("the data are gone"));
}

TEST(Json, HasEveryFieldAndNullForWhatDoesNotApply) {
  const auto json = to_json(compared(plain({"bsp"})));
  EXPECT_EQ(json["workers"], 4);
  const auto& policy = json["policies"][0];
  for (const char* field :
       {"policy", "seconds", "pushes", "steps", "wait_share", "wait_share_mean", "events",
        "events_per_second", "staleness", "clock_gap_max", "barriers", "bytes", "seconds_to_target",
        "test_accuracy", "spread", "decisions_sha256", "batches_per_second", "samples_per_second",
        "server_queue"}) {
    EXPECT_TRUE(policy.contains(field)) << field;
  }
  EXPECT_TRUE(policy["seconds_to_target"].is_null());
  EXPECT_TRUE(policy["test_accuracy"].is_null());
  EXPECT_EQ(policy["pushes"], 240);
  EXPECT_EQ(policy["spread"]["pushes"][0], 240);
  EXPECT_EQ(policy["staleness"]["max"], 0);
}

TEST(Json, ATimeToTargetIsOneOnlyIfEverySeedHasIt) {
  PolicyOutcome policy{.policy = "bsp", .outcomes = std::vector<Outcome>(2)};
  policy.outcomes[0].seconds_to_target = 10;
  Comparison comparison{.policies = {policy}};
  EXPECT_TRUE(to_json(comparison)["policies"][0]["seconds_to_target"].is_null());
  comparison.policies[0].outcomes[1].seconds_to_target = 20;
  EXPECT_EQ(to_json(comparison)["policies"][0]["seconds_to_target"], 15);
}

TEST(Winner, IsTheFirstAtTheTargetAndElseTheFastest) {
  const auto policy = [](const char* name, double speed) {
    return PolicyOutcome{.policy = name,
                         .outcomes = std::vector(2, Outcome{.batches_per_second = speed})};
  };
  EXPECT_FALSE(winner_of({.policies = {policy("bsp", 2)}}));
  EXPECT_FALSE(winner_of({.policies = {policy("bsp", 0), policy("asp", 0)}}));
  Comparison comparison{.policies = {policy("bsp", 2), policy("asp", 3), policy("ssp:3", 2.99)}};
  const auto reach = [&](std::size_t index, double first, std::optional<double> second) {
    comparison.policies[index].outcomes[0].seconds_to_target = first;
    comparison.policies[index].outcomes[1].seconds_to_target = second;
    return winner_of(comparison)->text;
  };
  EXPECT_THAT(reach(1, 1, {}), HasSubstr("asp and ssp:3 tie on throughput, 1.50x as fast as bsp."));
  EXPECT_EQ(reach(0, 10, 20), "bsp wins on time to the target accuracy.");
  EXPECT_EQ(reach(2, 4, 6), "ssp:3 wins on time to the target accuracy, 3.00x as fast as bsp.");
  EXPECT_THAT(reach(2, 4, 11), HasSubstr("ranges over the seeds overlap"));
}

TEST(Spelling, LockstepHasTheOptionsOfARun) {
  EXPECT_THAT(*split_candidates("lockstep,bsp,lockstep,merge=true,merge_steps=8"),
              ElementsAre("lockstep", "bsp", "lockstep:merge=true,merge_steps=8"));
  EXPECT_EQ(spelling_of({.policy = "lockstep,merge=true,merge_steps=8"}, 4),
            "lockstep:merge=true,merge_steps=8");
  for (const char* wrong : {"lockstep:3", "lockstep:take_over", "lockstep:code=frc:s=1",
                            "lockstep:merge_steps=2", "lockstep:merge=true,force_sharing=true"}) {
    EXPECT_FALSE(spelling_of({.policy = wrong}, 4)) << wrong;
  }
}

TEST(Spelling, APolicyMayWaitForLateWorkers) {
  EXPECT_EQ(spelling_of({.policy = "dssp:take_over=false"}, 4), "dssp:3-15,take_over=false");
  EXPECT_EQ(spelling_of({.policy = "ssp:3,take_over=false"}, 4), "ssp:3");
}

TEST(Spelling, BackupMustWaitForSomebody) {
  EXPECT_TRUE(spelling_of({.policy = "backup:3"}, 4));
  const auto none = spelling_of({.policy = "backup:4"}, 4);
  ASSERT_FALSE(none);
  EXPECT_THAT(none.error().what, HasSubstr("none of 4 workers"));
}

}  // namespace compare_test
}  // namespace paceline::experiments
