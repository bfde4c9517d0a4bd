#include "paceline/lab/comparison_report.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/base/text.h"

namespace paceline::lab {
namespace comparison_report_test {

using testing::HasSubstr;
using testing::Not;

// Of that many workers, with as much of a timeline as is ever recorded.
Comparison comparison_of(std::uint32_t workers) {
  Comparison made{.cluster = "<c>", .workers = workers, .servers = 1, .trained = true};
  made.target_accuracy = 0.88;
  for (const char* policy : {"bsp", "ssp:3"}) {
    Outcome outcome{.seconds = 10, .pushes = 20, .staleness = {{0, 10}, {3, 10}}};
    outcome.steps.assign(workers, 5);
    outcome.wait_share.assign(workers, 0.25);
    outcome.evaluations = {{.at = from_seconds(5), .samples = 10, .accuracy = 0.5}};
    PolicyOutcome& one = made.policies.emplace_back();
    one.policy = policy;
    one.outcomes = {outcome};
    for (std::uint32_t i = 0; i < kTimelineSegments * kTimelineWorkers; ++i) {
      one.timeline.segments.push_back(
          {i % kTimelineWorkers, Segment::Kind::Wait, i * 0.5, i * 0.5 + 1});
    }
    one.timeline.barriers = {1, 2};
  }
  return made;
}

TEST(ComparisonReportTest, IsThePageOfRunsWithATimelineForEachPolicy) {
  const std::string html = comparison_html(comparison_of(3));
  for (const char* what : {"bsp against ssp:3", "&lt;c&gt;", "What each worker does",
                           "class=\"barrier\"", "worker 2"}) {
    EXPECT_THAT(html, HasSubstr(what));
  }
  EXPECT_THAT(html, Not(HasSubstr("worker 3")));
  EXPECT_THAT(html, Not(HasSubstr("nan")));
}

TEST(ComparisonReportTest, IsSmallWhateverTheNumberOfWorkers) {
  EXPECT_LT(comparison_html(comparison_of(100'000)).size(), 1'000'000U);
}

}  // namespace comparison_report_test
}  // namespace paceline::lab
