#include "paceline/core/verdict.h"

#include <gtest/gtest.h>

namespace paceline::core::verdict_test {
namespace {

std::string_view verdict_of(const LockstepStats& lockstep, SampleCounts samples = {.applied = 1}) {
  RunStats stats;
  stats.samples = samples;
  stats.lockstep = lockstep;
  const auto verdict = assess(stats).verdict;
  return verdict ? to_string(*verdict) : "none";
}

TEST(Verdict, FollowsFromTheFactsAndSurvivesAResume) {
  using enum protocol::AuditResult;
  const Difference draws{"random_draws", "why"};
  const Difference loss{"sliced_loss", "no UTF-8: \xff"};
  const Difference loop{"iterations", "why"};
  const std::pair<LockstepStats, std::string_view> table[] = {
      {{}, "same"},
      {{.rule = {.audit_result = Differs}}, "same"},
      {{.rule = {.audit_result = Mean}, .has_sliced = true}, "same"},
      {{.rule = {.audit_result = Sum}, .has_sliced = true}, "same"},
      {{.has_sliced = true}, "unchecked"},
      {{.rule = {.audit_result = Undecided}, .has_sliced = true}, "unchecked"},
      {{.audits = {.shared = protocol::Range{0, 5}}}, "unchecked"},
      {{.rule = {.audit_result = Mean}, .audits = {.warning = "why"}, .has_sliced = true},
       "unchecked"},
      {{.unchecked = {loop}}, "unchecked"},
      {{.differences = {draws}}, "similar"},
      {{.differences = {draws}, .has_sliced = true}, "unchecked"},
      {{.differences = {draws, loss}, .has_sliced = true}, "different"},
      {{.differences = {loss}, .unchecked = {loop}}, "different"},
  };
  for (const auto& row : table) {
    SCOPED_TRACE(&row - table);
    const auto& [facts, verdict] = row;
    EXPECT_EQ(verdict_of(facts), verdict);
    EXPECT_EQ(verdict_of(facts, {}), "none");
    EXPECT_EQ(verdict_of(facts, {.applied = 5, .before = 5}), "none");
    EXPECT_EQ(verdict_of(facts, {.applied = 5, .skipped = 1}), "different");

    RunStats stats;
    stats.lockstep = facts;
    Checkpoint checkpoint{.start = "{}"};
    record_reasons(stats, checkpoint);
    LockstepStats resumed;
    inherit_reasons(checkpoint, resumed);
    EXPECT_EQ(verdict_of(resumed), verdict);
  }
}

TEST(Verdict, TheParameterServerEarnsSameUnlessAScriptHasDoubts) {
  RunStats stats;
  stats.samples.applied = 5;
  EXPECT_EQ(assess(stats).verdict, Assessment::Verdict::Same);
  stats.samples.before = 2;
  EXPECT_EQ(assess(stats).verdict, Assessment::Verdict::Same);
  stats.pushes.unchecked = {{"slicing", "why"}};
  EXPECT_EQ(assess(stats).verdict, Assessment::Verdict::Unchecked);
}

TEST(Verdict, ACheckpointWithoutReasonsIsUnchecked) {
  for (const char* start : {"", "[1]", "{}", R"({"differences": {"a": 1}, "unchecked": {}})"}) {
    Checkpoint checkpoint;
    checkpoint.start = start;
    LockstepStats resumed;
    inherit_reasons(checkpoint, resumed);
    EXPECT_EQ(verdict_of(resumed), "unchecked") << start;
  }
}

}  // namespace
}  // namespace paceline::core::verdict_test
