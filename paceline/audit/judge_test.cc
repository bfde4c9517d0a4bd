#include "paceline/audit/judge.h"

#include <gtest/gtest.h>

namespace paceline::audit {
namespace judge_test {

using enum AuditDecision::Next;

class Judging : public ::testing::Test {
 protected:
  AuditAttempt begin() const {
    const AuditTeam team{WorkerId{0}, {{WorkerId{1}, 1}}, 16, {.samples = 16}, true};
    return {1, team, judge.wants_large_parts()};
  }

  // All samples together have a gradient of 1, and each part has 1 + `error`.
  AuditDecision read(AuditAttempt& attempt, float error) {
    const AuditOrders orders = attempt.next_orders();
    const protocol::Range whole = orders.at(WorkerId{0}).tasks.back().range;
    for (const auto& [worker, order] : orders) {
      for (const auto& [task, range, swaps, dither] : order.tasks) {
        const float gradient = range == whole ? 1 : 1 + error;
        attempt.take(worker,
                     {.audit = 1, .task = task, .entries = {{1, {gradient}}}, .tolerance = 1e-3});
      }
    }
    AuditDecision decision = judge.judge(attempt, 0, false).value();
    if (decision.next == Extend) attempt.extend();
    if (decision.next == Enlarge) attempt.enlarge();
    return decision;
  }

  // Returns the finding of an attempt whose comparisons have these errors.
  protocol::Finding audit(std::initializer_list<float> errors) {
    AuditAttempt attempt = begin();
    AuditDecision decision;
    for (const float error : errors) decision = read(attempt, error);
    return decision.findings.empty() ? protocol::Finding{} : decision.findings.front();
  }

  const protocol::Enroll script{.global_batch = 16};
  const core::LockstepStats stats;
  AuditJudge judge{script, stats, {}};
};

TEST_F(Judging, OnlyTheSameSamplesEraseADifference) {
  EXPECT_EQ(audit({0.2F, 0}).kind, "") << "the script has initialised itself";
  EXPECT_EQ(audit({0.2F, 0.2F, 0}).kind, "unconfirmed") << "the whole batch hides the difference";
  EXPECT_EQ(audit({0.005F, 0.005F, 0}).kind, "rounding");
  EXPECT_EQ(audit({0.2F, 0.2F, 0.02F}).kind, "");
  EXPECT_EQ(audit({0}).kind, "unconfirmed") << "the next batch hides the difference";
  EXPECT_EQ(audit({0.2F}).kind, "");
  EXPECT_EQ(audit({0}).kind, "unconfirmed") << "a late worker has cut the last attempt short";
  EXPECT_EQ(audit({0}).kind, "");
}

TEST_F(Judging, ARefusalGivesTheErrorOfRealPartsAndTheOptionThatSlices) {
  const std::string text = audit({0.4F, 0.4F, 0.125F}).text;
  EXPECT_NE(text.find("by 12.5%"), std::string::npos) << text;
  EXPECT_NE(text.find("--split-batches on"), std::string::npos) << text;
}

}  // namespace judge_test
}  // namespace paceline::audit
