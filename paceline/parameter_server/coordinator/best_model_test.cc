#include <cmath>

#include "tests/fixtures/parameter_server/coordinator/testing.h"

namespace paceline::parameter_server::best_model_test {

using namespace coordinator_test;

// One worker trains, and each of its updates is evaluated.
class BestModelTest : public CoordinatorTest {
 protected:
  BestModelTest() { options_.evaluation = {.enabled = true, .every_samples = 2, .patience = 2}; }

  void begin(std::uint64_t samples = 100) {
    make("asp", 1, samples);
    evaluator_in();
    start();
  }
  protocol::Evaluate train() { return sent<protocol::Evaluate>(held({{0}, 1, step_++})).at(0); }
  // All weights of a version equal its number.
  core::Outputs answer(const protocol::Evaluate& question, double loss) {
    EXPECT_TRUE(question.wants_weights);
    const std::vector<float> weights(10, static_cast<float>(question.version));
    const protocol::Evaluated scores{question.number, question.version, 0.5, loss};
    return step(from(kEvaluator, scores, payload_of(weights)));
  }
  static std::vector<Version> best_in(const core::Outputs& outputs) {
    std::vector<Version> versions;
    for (const core::Save& save : all_of<core::Save>(outputs)) {
      if (save.when != core::Save::When::Best) continue;
      const core::Checkpoint& model = save.checkpoint;
      EXPECT_THAT(core::parameters_of(model), ::testing::Each(static_cast<float>(model.version)));
      versions.push_back(model.version);
    }
    return versions;
  }

  Step step_ = 0;
};

TEST_F(BestModelTest, TheRunStopsAfterEnoughEvaluationsInARowWithoutALowerLoss) {
  begin();
  EXPECT_THAT(best_in(answer(train(), std::nan(""))), IsEmpty());
  EXPECT_THAT(best_in(answer(train(), 3)), ElementsAre(2));
  step(core::Saved{.is_best = true});
  EXPECT_THAT(best_in(answer(train(), 4)), IsEmpty());
  EXPECT_THAT(best_in(answer(train(), 2)), ElementsAre(4));
  step(core::Saved{.is_best = true});
  EXPECT_THAT(best_in(answer(train(), 2)), IsEmpty());
  EXPECT_EQ(stats().phase, core::Phase::Training);
  answer(train(), 5);
  EXPECT_TRUE(stats().model.has_stopped_early);
  const core::Outputs end = give_the_model(6);
  EXPECT_EQ(all_of<core::Save>(end).at(0).when, core::Save::When::Complete);
  EXPECT_EQ(stop_of(end).value().exit_code, ExitCode::Ok);
}

TEST_F(BestModelTest, AModelMustBeatTheOneOnTheDisk) {
  options_.history.best_loss = 1;
  begin();
  EXPECT_THAT(best_in(answer(train(), 2)), IsEmpty());
  EXPECT_THAT(best_in(answer(train(), 0.5)), ElementsAre(2));
}

TEST_F(BestModelTest, TheLastEvaluationSkipsNoOtherAndIsWrittenEvenIfTheDiskIsBusy) {
  begin(6);
  const std::vector<protocol::Evaluate> questions{train(), train(), train()};
  EXPECT_FALSE(sent<protocol::Evaluate>(give_the_model(3)).at(0).skip_older);
  EXPECT_THAT(best_in(answer(questions[0], 3)), ElementsAre(1));
  EXPECT_THAT(best_in(answer(questions[1], 2)), IsEmpty()) << "one write at a time";
  const core::Outputs end = answer(questions[2], 1);
  EXPECT_THAT(best_in(end), ElementsAre(3));
  EXPECT_TRUE(std::holds_alternative<core::Stop>(end.back()));
  EXPECT_FALSE(stats().model.has_stopped_early);
}

TEST_F(BestModelTest, TrainingWaitsForTheEvaluator) {
  make("asp", 1, 100);
  start();
  EXPECT_EQ(stats().phase, core::Phase::Starting);
  evaluator_in();
  EXPECT_EQ(stats().phase, core::Phase::Training);
}

class InitialModelTest : public CoordinatorTest {
 protected:
  core::Outputs first_join(Result<std::shared_ptr<const core::Checkpoint>> initial) {
    options_.initial_model = std::move(initial);
    make("asp");
    servers_in();
    return join(0);
  }
  static std::shared_ptr<const core::Checkpoint> model_with(const std::string& tensor) {
    return std::make_shared<const core::Checkpoint>(core::Checkpoint{
        .shards = {{10, payload_of(std::vector<float>(10, 7))}}, .tensors = {{tensor, {10}}}});
  }
};

TEST_F(InitialModelTest, TheCoordinatorGivesItToTheServers) {
  const core::Outputs outputs = first_join(model_with("w"));
  EXPECT_THAT(receivers<protocol::Initialise>(outputs), SizeIs(2));
  EXPECT_FALSE(sent<protocol::Welcome>(outputs).at(0).initialise);
}

TEST_F(InitialModelTest, TheRunNeverBeginsWithRandomWeightsInstead) {
  EXPECT_THAT(stop_of(first_join(model_with("other"))).value().why, HasSubstr("has no 'w'"));
  EXPECT_EQ(stop_of(first_join(fail(Code::Unavailable, "it is lost"))).value().why, "it is lost");
}

}  // namespace paceline::parameter_server::best_model_test
