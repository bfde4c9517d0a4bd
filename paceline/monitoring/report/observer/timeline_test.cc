#include "paceline/monitoring/report/observer/timeline.h"

#include <algorithm>

#include <gtest/gtest.h>

#include "paceline/base/random.h"

namespace paceline::monitoring {
namespace timeline_test {

// The second implementation paints each whole second of a worker. An empty one is -1.
TEST(TimelineTest, AgreesWithPaintingEachSecond) {
  constexpr std::uint32_t kWorkers = 3;
  constexpr std::size_t kEnd = 400;
  for (std::uint64_t seed = 1; seed <= 20; ++seed) {
    Rng rng(seed);
    Timeline timeline;
    std::vector painted(kWorkers, std::vector(kEnd, -1));
    std::vector drawn = painted;
    std::array<std::size_t, kWorkers> fixed{};  // Nothing can change the seconds before.
    for (std::size_t now = 5; now <= kEnd; ++now) {
      const auto w = static_cast<std::uint32_t>(rng.next() % kWorkers);
      const auto state = static_cast<int>(rng.next() % kWorkerStates);
      const std::size_t at = now - rng.next() % 5;
      timeline.begin(w, static_cast<WorkerState>(state), static_cast<double>(at));
      fixed[w] = painted[w].back() < 0 ? at : std::max(fixed[w], at);
      for (std::size_t s = fixed[w]; s < kEnd; ++s) painted[w][s] = state;
      if (now < kEnd && rng.next() % 10 > 0) continue;
      Frame frame{.seconds = static_cast<double>(now)};
      timeline.drain_into(frame);
      fixed.fill(now);
      for (const Span& span : frame.spans) {
        ASSERT_LT(span.begin, span.end);
        for (double s = span.begin; s < span.end; ++s) {
          int& second = drawn[span.worker].at(static_cast<std::size_t>(s));
          ASSERT_EQ(std::exchange(second, static_cast<int>(span.state)), -1);
        }
      }
    }
    EXPECT_EQ(drawn, painted) << seed;
    for (std::uint32_t w = 0; w < kWorkers; ++w) {
      for (std::size_t o = 0; o < kWorkerStates; ++o) {
        EXPECT_EQ(timeline.totals(w)[o], std::ranges::count(painted[w], static_cast<int>(o)));
      }
    }
  }
}

TEST(TimelineTest, KeepsTheNewestSpansAndCountsAll) {
  constexpr std::size_t kChanges = kMaxFrameSpans + 10;
  Timeline timeline;
  for (std::size_t i = 0; i < kChanges; ++i) {
    timeline.begin(0, static_cast<WorkerState>(i % 2), static_cast<double>(i));
  }
  Frame frame{.seconds = kChanges};
  timeline.drain_into(frame);
  ASSERT_EQ(frame.spans.size(), kMaxFrameSpans);
  EXPECT_EQ(frame.spans.back().end, kChanges);
  EXPECT_EQ(timeline.totals(0)[0], kChanges / 2);
}

}  // namespace timeline_test
}  // namespace paceline::monitoring
