#include "paceline/base/text.h"
#include "paceline/core/sample_order.h"
#include "paceline/parameter_server/push/coded/library.h"
#include "tests/fixtures/parameter_server/small_run.h"

namespace paceline::parameter_server::coded {
namespace coded_push_test {

using namespace core::testing;
using ::testing::ElementsAre;
using ::testing::FloatNear;
using ::testing::HasSubstr;
using ::testing::Pointwise;

std::vector<Tensor> model() {
  return {{.name = "w", .shape = {20, 16}},
          {.name = "frozen", .shape = {9}, .kind = TensorKind::Frozen},
          {.name = "running_mean", .shape = {5}, .kind = TensorKind::Buffer},
          {.name = "v", .shape = {16, 24}},
          {.name = "b", .shape = {3}}};
}

class EachCode : public ::testing::TestWithParam<const char*> {};

INSTANTIATE_TEST_SUITE_P(Codes, EachCode,
                         ::testing::Values("frc:s=1", "ye_abbe:s=1,d=3", "grouped:s=1,d=3",
                                           "lowrank(frc:s=1),rank=1", "lowrank(frc:s=1),rank=3",
                                           "lowrank(crc:s=1),rank=1", "lowrank(grouped:s=1,d=3)"),
                         [](const auto& code) { return cat("code_", code.index); });

// Whoever is absent, and also at the end of a run, where a partition is short and others are empty:
// the code gives the model that one process has. For sketches of rank 1 that takes further rounds.
TEST_P(EachCode, GivesWhatOneProcessWithAllSamplesGives) {
  PullSource source(model());
  SmallRun coded(source, {.workers = 4, .servers = 2, .code = GetParam(), .codes = &library()});
  SmallRun plain(source, {});
  const auto partitions = (*library().plan({GetParam(), 4, 5}))->partitions();
  for (std::uint32_t i = 0; i < 4; ++i) {
    coded.superstep(std::vector<std::uint64_t>(partitions, 8), i);
    plain.superstep({8 * partitions});
  }
  coded.superstep({8, 3});
  plain.superstep({11});
  coded.superstep({2});
  plain.superstep({2});
  EXPECT_THAT(coded.parameters(), Pointwise(FloatNear(2e-6F), plain.parameters()));
}

TEST_P(EachCode, LosesNothingWhenMessagesAreLost) {
  PullSource source(model());
  SmallRun calm(source, {.workers = 4, .servers = 2, .code = GetParam(), .codes = &library()});
  SmallRun lossy(
      source, {.workers = 4, .servers = 2, .code = GetParam(), .codes = &library(), .lost_of = 5});
  for (int i = 0; i < 5; ++i) {
    calm.superstep({8, 8, 5});
    lossy.superstep({8, 8, 5});
  }
  EXPECT_THAT(lossy.parameters(), Pointwise(FloatNear(2e-6F), calm.parameters()));
}

// The gradient of "w" has rank 3, and that of "v" a higher one.
TEST(DecomposedPush, IsShortAndHasTheSameBitsWhoeverAnswers) {
  PullSource source(model());
  const auto without = [&](std::uint32_t absent) {
    SmallRun run(source, {.workers = 4, .code = "lowrank(frc:s=1),rank=3", .codes = &library()});
    for (std::uint32_t i = 0; i < 3; ++i) run.superstep({8, 8, 8, 8}, (absent + i) % 4);
    EXPECT_THAT(run.progress.front().ranks, ElementsAre(3, 0, 0, 3, 0));
    EXPECT_THAT(run.progress.back().ranks, ElementsAre(3, 0, 0, 0, 0));
    const std::size_t decomposed = 3 + 3 * (20 + 16 - 3);
    const std::size_t plain = 9 + 5 + 16 * 24 + 3;
    EXPECT_EQ(run.progress.front().pushed_bytes,
              sizeof(float) * (model().size() + decomposed + plain));
    return run.parameters();
  };
  EXPECT_EQ(without(0), without(1));
}

TEST(DecomposedPush, IsCheckedWhenItArrives) {
  const auto merger =
      library().merger({.count = 4, .coding = {"lowrank(frc:s=1)", 2, 5}, .tensors = {{2, 2}}});
  EXPECT_TRUE((*merger)->check({}, {payload_of({1, /*row*/ 1, 5, 6, 7})}, 0));
  EXPECT_FALSE((*merger)->check({}, {payload_of({1, /*row*/ 2, 5, 6, 7})}, 0));
  EXPECT_FALSE((*merger)->check({}, {nullptr}, 0));
}

// Every worker depends on each partition: so a failure ends the worker, and says where.
TEST(CodedPush, AGradientThatCannotBeEncodedEndsTheWorker) {
  const core::SampleOrder order(3, 1000);
  PullSource source(model());
  const auto why = [&] {
    SmallRun run(source, {.workers = 4, .code = "frc:s=1", .codes = &library()});
    run.superstep({8, 8, 8, 8});
    return run.stops.empty() ? std::string() : run.stops[0].why;
  };
  EXPECT_EQ(why(), "");
  source.is_infinite_at = {order.sample_at(8)};
  EXPECT_THAT(why(), HasSubstr("partition 1 of step 0: the gradient is not finite"));
  source.is_infinite_at.clear();
  source.is_huge_at = {order.sample_at(0), order.sample_at(8)};
  EXPECT_THAT(why(), HasSubstr("gradients are finite, but their code word is not"));
}

}  // namespace coded_push_test
}  // namespace paceline::parameter_server::coded
