#include "paceline/monitoring/report/scores.h"

#include <cmath>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/monitoring/report/report.h"

namespace paceline::monitoring::scores_test {

using ::testing::HasSubstr;
using ::testing::Not;

// The run has evaluated two versions, and saved the second one.
Json summary_of(std::optional<DataFacts> data, std::optional<core::EvaluationStats> best) {
  store::RunSpec config;
  config.train.patience = 1;
  core::RunStats stats;
  stats.samples.applied = 400;
  stats.model = {.saved = 2, .has_stopped_early = true};
  stats.evaluations = {{.version = 1, .samples = 200, .loss = 0.5},
                       {.version = 2, .samples = 400, .loss = 0.9}};
  RunOutcome outcome{.saved = {.model = "final.safetensors"}, .folder = "run", .data = data};
  if (best) {
    outcome.best = std::make_shared<const core::Checkpoint>(
        core::Checkpoint{.dataset_size = 100,
                         .version = best->version,
                         .samples = best->samples,
                         .file = "run/checkpoints/best.safetensors",
                         .evaluation = best});
  }
  return summary_json(config, stats, outcome);
}

TEST(ScoresTest, DescribeTheBestModelsFile) {
  const Json summary =
      summary_of(DataFacts{.baseline_loss = 2}, {{.version = 1, .samples = 200, .loss = 0.5}});
  EXPECT_EQ(summary["test_loss"], 0.5);
  EXPECT_EQ(summary["r2"], 0.75);
  EXPECT_EQ(summary["model_file"], "checkpoints/best.safetensors");
  EXPECT_EQ(summary["last_model_file"], "checkpoints/final.safetensors");
  const std::string brief = brief_text({.summary = summary}, "");
  EXPECT_THAT(brief, HasSubstr("at epoch 2.0 (200 samples); the run stopped early, after 400"));
  EXPECT_THAT(brief, HasSubstr("loss 2.0000 (always predicting the test set's mean)"));
  EXPECT_THAT(brief, Not(HasSubstr("warning")));
}

TEST(ScoresTest, NeverClaimAModelWhoseFileIsLost) {
  const Json summary = summary_of({}, {});
  EXPECT_EQ(summary["test_loss"], 0.9);
  EXPECT_EQ(summary["model_file"], "checkpoints/final.safetensors");
  EXPECT_THAT(brief_text({.summary = summary}, ""),
              HasSubstr("after 200 samples had a lower test loss, 0.5"));
}

TEST(ScoresTest, SayWhatALostMachineHasCost) {
  store::RunSpec config;
  config.train.patience = 1;
  core::RunStats stats;
  stats.model.optimizer_problem = "the optimizer starts with an empty state";
  const Json summary = summary_json(config, stats, {.remote_best = {{"h0", 0.25}}});
  const std::string brief = brief_text({.summary = summary}, "");
  EXPECT_THAT(brief, HasSubstr("warning: h0 has a better model, with a test loss of 0.2500"));
  EXPECT_THAT(brief, HasSubstr("warning: the optimizer starts with an empty state"));
}

TEST(ScoresTest, ShowThatAModelMissesTheRareClass) {
  DataFacts data{.labels = {"no", "yes", "maybe"},
                 .class_counts = {985, 10, 5},
                 .baseline_accuracy = 0.99,
                 .baseline_loss = 0.1};
  const core::EvaluationStats scores{.accuracy = 0.99, .loss = 0.2, .recall = {1, 0, std::nan("")}};
  const std::string brief = brief_text({.summary = summary_of(data, scores)}, "");
  EXPECT_THAT(brief, HasSubstr("accuracy 99.00% (always predicting the most frequent class)"));
  EXPECT_THAT(brief, HasSubstr("'maybe' not tested · 'yes' 0.0% · 'no' 100.0%"));
  EXPECT_THAT(brief, HasSubstr("warning: the model is no better than always predicting"));
  data.class_counts = {400, 100, 100};
  EXPECT_EQ(recall_text(summary_of(data, scores)), "");
}

}  // namespace paceline::monitoring::scores_test
