#include "paceline/audit/solo.h"

#include <functional>
#include <random>

#include <gtest/gtest.h>

namespace paceline::audit::solo_test {
namespace {

using protocol::AuditResult;
using Gradient = std::function<double(protocol::Range)>;

// Sample i has the gradient i + 1.
double sum_of(protocol::Range range) {
  return static_cast<double>(range.count * (2 * range.begin + range.count + 1)) / 2;
}

double mean_of(protocol::Range range) { return sum_of(range) / static_cast<double>(range.count); }

SoloScript script_of(std::uint64_t samples, std::uint64_t min_part = 1) {
  return {.batch = {.samples = samples, .min_part = min_part, .prefers_pairs = true},
          .capacity = samples,
          .may_count = true};
}

// Returns the number of passes.
int run(SoloAudit& audit, const Gradient& gradient, std::uint64_t step = 0,
        AuditResult known = AuditResult::None) {
  int passes = 0;
  audit.begin(step, known);
  while (const std::optional<protocol::Audit> open = audit.advance()) {
    const protocol::Audit::Task task = open->tasks.front();
    const protocol::Sketch::Entry entry{static_cast<double>(task.range.count),
                                        {static_cast<float>(gradient(task.range))}};
    audit.take({.audit = open->number, .task = task.index, .entries = {entry}, .tolerance = 1e-3});
    ++passes;
  }
  return passes;
}

TEST(SoloAudit, TellsAMeanFromASumInFourPassesForAnyBatch) {
  std::seed_seq seed{1};
  std::mt19937_64 random(seed);
  for (int trial = 0; trial < 200; ++trial) {
    const std::uint64_t min_part = 1 + random() % 8;
    const std::uint64_t samples = 2 * min_part + random() % 100;
    SCOPED_TRACE(testing::Message() << samples << " samples, parts of " << min_part);
    SoloAudit mean(script_of(samples, min_part));
    EXPECT_EQ(run(mean, mean_of), 4);
    EXPECT_EQ(mean.decision().audit_result, AuditResult::Mean);
    SoloAudit sum(script_of(samples, min_part));
    EXPECT_EQ(run(sum, sum_of), 4);
    EXPECT_EQ(sum.decision().audit_result, AuditResult::Sum);
  }
}

TEST(SoloAudit, RefusesALossThatCouplesSamples) {
  SoloAudit audit(script_of(16));
  run(audit, [](protocol::Range range) { return mean_of(range) * mean_of(range); });
  EXPECT_EQ(audit.decision().audit_result, AuditResult::Differs);
  EXPECT_NE(audit.decision().advice.find("affect each other"), std::string::npos);
}

// As many scripts do, this one starts a new state when the batch size changes.
TEST(SoloAudit, RefusesAModelThatCarriesState) {
  SoloAudit audit(script_of(16));
  std::uint64_t last_size = 0;
  run(audit, [&](protocol::Range range) {
    return mean_of(range) + (std::exchange(last_size, range.count) == range.count ? 1 : 0);
  });
  EXPECT_EQ(audit.decision().audit_result, AuditResult::Varies);
  EXPECT_NE(audit.decision().cause.find("carries state"), std::string::npos);
}

TEST(SoloAudit, AcceptsALossThatFollowsASchedule) {
  SoloAudit audit(script_of(16));
  double weight = 1;
  run(audit, [&](protocol::Range range) { return mean_of(range) * (weight += 0.1); });
  EXPECT_EQ(audit.decision().audit_result, AuditResult::Mean);
}

TEST(SoloAudit, ALossThatBecomesASumPutsTheStepsSinceTheLastAuditInDoubt) {
  SoloAudit audit(script_of(16));
  run(audit, mean_of, 0);
  run(audit, mean_of, 400, AuditResult::Mean);
  run(audit, sum_of, 800, AuditResult::Mean);
  ASSERT_EQ(audit.decision().audit_result, AuditResult::Differs);
  EXPECT_NE(audit.decision().findings.back().text.find("Steps 401 to 800"), std::string::npos);
}

TEST(SoloAudit, GivesUpWithoutAGradient) {
  SoloAudit audit(script_of(16));
  EXPECT_EQ(run(audit, [](protocol::Range) { return 0.0; }), 16);
  EXPECT_EQ(audit.decision().audit_result, AuditResult::Undecided);
}

}  // namespace
}  // namespace paceline::audit::solo_test
