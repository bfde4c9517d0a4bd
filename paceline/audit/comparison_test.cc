#include "paceline/audit/comparison.h"

#include <cmath>

#include <gtest/gtest.h>

namespace paceline::audit {
namespace comparison_test {

using enum AuditPass::Role;
using Found = Comparison::Result;

constexpr protocol::Range kAll{0, 4}, kSmall{0, 1}, kLarge{1, 3};

// The gradient has two groups of tensors.
AuditPass pass_of(AuditPass::Role role, protocol::Range range, std::uint32_t window, float first,
                  float second = 0) {
  std::vector<float> gradient(2 * protocol::kSketchColumns);
  gradient.front() = first;
  gradient.back() = second;
  return {role, WorkerId{role == Reference ? 0U : 1U}, range, window,
          protocol::Sketch{.entries = {{static_cast<double>(range.count), gradient}},
                           .tolerance = 1e-3}};
}

// The parts are 8 and `large`, in windows 0 and 1.
Found judged(float whole, float large, const std::vector<AuditPass>& more = {},
             double earlier_norm = 0) {
  std::vector all{pass_of(Reference, kAll, 0, whole), pass_of(Part, kSmall, 0, 8),
                  pass_of(Part, kLarge, 1, large)};
  all.insert(all.end(), more.begin(), more.end());
  return compare(all, earlier_norm, false).result;
}

TEST(AuditPasses, ShowHowThePartsAddUp) {
  EXPECT_EQ(judged(5.001F, 4), Found::Mean);
  EXPECT_EQ(judged(12, 4), Found::Sum);
  EXPECT_EQ(judged(5.01F, 4), Found::PartsDiffer);
  EXPECT_EQ(judged(5, NAN), Found::PartsDiffer);
  EXPECT_EQ(judged(NAN, 4), Found::NoGradient);
  EXPECT_EQ(judged(6, 4, {}, 1e6), Found::Mean) << "the training has converged";
}

TEST(AuditPasses, ALargeTensorHidesNoErrorOfASmallOne) {
  const std::vector all{pass_of(Reference, kAll, 0, 1000, 1), pass_of(Part, kSmall, 0, 1000, 1),
                        pass_of(Part, kLarge, 0, 1000, 1.2F)};
  EXPECT_EQ(compare(all, 0, false).result, Found::PartsDiffer);
}

TEST(AuditPasses, RepeatsAndCrossChecksShowTheCause) {
  const auto again = [](float small, float large, float cross_check) {
    return std::vector{pass_of(Repeat, kSmall, 2, small), pass_of(Repeat, kLarge, 3, large),
                       pass_of(CrossCheck, kAll, 4, cross_check)};
  };
  EXPECT_EQ(judged(5, 5, again(10, 7, 9)), Found::Mean) << "the loss grows by 1 in each window";
  EXPECT_EQ(judged(5, 5, again(8, 5, 5)), Found::PartsDiffer);
  EXPECT_EQ(judged(5, 5, again(8, 5, 5.75F)), Found::WorkersDiffer);
  EXPECT_EQ(judged(5, 5, again(3, 1, 9)), Found::Unstable);
}

// The parts have a mean of 5 and a sum of 12. Dither moves the gradient by a tenth.
Comparison controlled(float whole, float last_swap, std::uint64_t shapes = 0, float dither = 0.5) {
  std::vector all{pass_of(Reference, kAll, 0, whole), pass_of(Part, kSmall, 0, 8),
                  pass_of(Part, kLarge, 0, 4), pass_of(CrossCheck, kAll, 0, 5)};
  std::uint8_t swaps = 0;
  for (const float gradient : {5.F, 7.F, 4.F, last_swap})
    all.emplace_back(pass_of(Control, kAll, 0, gradient)).swaps = swaps++;
  all.back().sketch->shapes = shapes;
  all.push_back(pass_of(Control, kAll, 0, 5 + dither));
  return compare(all, 0, false);
}

TEST(AuditPasses, ControlsTellRoundingFromAFault) {
  using enum Comparison::Evidence;
  EXPECT_EQ(controlled(5.4F, 6).result, Found::Mean);
  EXPECT_EQ(controlled(5.4F, 6).evidence, Swaps);
  EXPECT_EQ(controlled(5.4F, 6.1F).result, Found::PartsDiffer) << "the cards are not to blame";
  EXPECT_EQ(controlled(5.4F, 6.1F, 1).evidence, Dither) << "the swaps have met other kernels";
  EXPECT_EQ(controlled(6, 6).result, Found::WorkersDiffer) << "rounding explains less";
  EXPECT_EQ(controlled(5.4F, 6, 0, NAN).result, Found::WorkersDiffer);
  EXPECT_EQ(controlled(11, 6, 0, 50).result, Found::Sum) << "it is closer than the mean";
}

TEST(AuditPasses, PartsCoverTheBatchAndObeyItsRules) {
  for (std::uint64_t size = 2; size <= 40; ++size) {
    for (const std::uint64_t multiple : {1U, 2U, 3U}) {
      for (std::uint64_t min_part = multiple; size % multiple == 0 && 2 * min_part <= size;
           min_part += multiple) {
        const sync::Batching batch{size, min_part, size % 4 == 0 ? 4U : 1U, multiple, true};
        const auto parts = cut_for_audit(size, batch);
        std::uint64_t end = 0;
        for (const protocol::Range part : parts) {
          EXPECT_TRUE(part.begin == end && batch.allows(part.count)) << size << " " << min_part;
          end += part.count;
        }
        EXPECT_TRUE(end == size && parts.size() > 1) << size << " " << min_part << " " << multiple;
      }
    }
  }
  EXPECT_EQ(cut_for_audit(16, {16, 1, 1, 1, true})[0].count, 6U) << "even and unequal";
  EXPECT_EQ(cut_for_audit(8, {12, 1, 4, 1, true})[0].count, 2U) << "a micro-batch is sliced";
}

}  // namespace comparison_test
}  // namespace paceline::audit
