#include "paceline/parameter_server/coordinator/evaluations.h"

#include <gtest/gtest.h>

namespace paceline::parameter_server {
namespace evaluations_test {

TEST(Evaluations, AreDueOnceForSoManySamples) {
  Evaluations evaluations(100);
  EXPECT_FALSE(evaluations.is_due(99));
  EXPECT_TRUE(evaluations.is_due(250));
  EXPECT_FALSE(evaluations.is_due(299));
  EXPECT_TRUE(evaluations.is_due(300));
  EXPECT_FALSE(Evaluations(0).is_due(1'000'000)) << "only the last one";
}

// An answer belongs to the version that was asked for; what was asked before it was skipped.
TEST(Evaluations, AnAnswerBelongsToItsVersion) {
  Evaluations evaluations(100);
  const protocol::Evaluate first = evaluations.ask({.version = 5});
  evaluations.ask({.version = 7});
  const protocol::Evaluate last = evaluations.ask({.version = 9}, true);
  EXPECT_TRUE(last.skip_older);
  EXPECT_TRUE(evaluations.make_last(7)->skip_older);
  EXPECT_FALSE(evaluations.make_last(8));
  EXPECT_EQ(evaluations.open().size(), 3U);
  const auto stats = evaluations.answered({last.number, 9, 0.75, 0.5});
  ASSERT_TRUE(stats);
  EXPECT_EQ(stats->version, 9U);
  EXPECT_EQ(stats->accuracy, 0.75);
  EXPECT_FALSE(evaluations.answered({first.number, 5, 0.5, 1})) << "it comes too late";
  EXPECT_TRUE(evaluations.open().empty());
  const protocol::Evaluate lost = evaluations.ask({.version = 11});
  EXPECT_FALSE(evaluations.answered({lost.number, 12})) << "that of a newer version is none";
  EXPECT_TRUE(evaluations.open().empty());
}

}  // namespace evaluations_test
TEST(SkippedEvaluations, AnEvaluationKnowsWhenThePreviousOneWasDue) {
  const auto previous_due = [](const std::vector<std::uint64_t>& updates) {
    Evaluations evaluations(100);
    for (const std::uint64_t samples : updates) evaluations.is_due(samples);
    const std::uint64_t number = evaluations.ask({.samples = updates.back()}).number;
    return evaluations.answered({number}).value().previous_due;
  };
  EXPECT_EQ(previous_due({100, 150, 200}), 100U);
  EXPECT_EQ(previous_due({100, 200, 250}), 200U) << "the last model";
  EXPECT_EQ(previous_due({100, 150, 450}), 100U) << "no version had 200 or 300 samples";
  EXPECT_EQ(previous_due({400}), 300U) << "a new coordinator";
}

}  // namespace paceline::parameter_server
