#include "paceline/coding/code.h"

#include <limits>

#include <gmock/gmock.h>

#include "paceline/coding/encode.h"
#include "paceline/coding/registry.h"
#include "paceline/coding/weighted_sum.h"
#include "tests/fixtures/coding/testing.h"

namespace paceline::coding {
namespace code_test {

using ::testing::ElementsAre;
using ::testing::HasSubstr;

TEST(Code, OfFourInTwoGroupsDecodesAsPublished) {
  const auto code = make("frc:s=1", 4);
  EXPECT_EQ(code->shape(), (CodeShape{4, 4, 1, 2, 1}));
  EXPECT_THAT(code->partitions_of(0), ElementsAre(0, 1));
  EXPECT_THAT(code->partitions_of(3), ElementsAre(2, 3));
  const std::vector<std::uint32_t> without_0_and_2{1, 3};
  EXPECT_THAT((*code->decoding_of(without_0_and_2))->values, ElementsAre(1, 1));
  const std::vector<std::uint32_t> without_0_and_1{2, 3};
  EXPECT_FALSE(code->can_decode(without_0_and_1));
  EXPECT_THAT(to_string(code->decoding_of(without_0_and_1).error()), HasSubstr("{2, 3}"));
}

TEST(Code, DecodesEverySetThatCanBeDecodedAndRefusesTheOthers) {
  for (const auto& [spec, workers] : {std::pair{"frc:s=1", 6U}, {"frc:s=2", 6U}, {"uncoded", 5U}}) {
    const auto code = make(spec, workers);
    const auto gradients = random_gradients(code->shape().partitions, 37, 5);
    for (std::uint32_t size = 0; size <= workers; ++size) {
      for (const auto& survivors : subsets(workers, size)) {
        const bool can = code->can_decode(survivors);
        EXPECT_EQ(can, can_decode_by_rank(*code, survivors));
        EXPECT_TRUE(can || size + code->shape().stragglers < workers);
        if (!can) continue;
        EXPECT_LE(decode_error<double>(*code, survivors, gradients), 1e-12);
        EXPECT_LE(decode_error<float>(*code, survivors, gradients), 1e-6);
      }
    }
  }
}

TEST(Code, RefusesSurvivorsThatAreNone) {
  const auto code = make("frc:s=1", 4);
  for (const auto& survivors : {std::vector<std::uint32_t>{1, 1, 3}, {3, 1}, {0, 2, 4}}) {
    EXPECT_FALSE(code->decoding_of(survivors));
  }
}

TEST(WeightedSum, LeavesOutWhatWeighsNothingAndPadsWithZeros) {
  const std::vector<double> bad(3, std::numeric_limits<double>::infinity());
  const std::vector<double> two{1, 2};
  const std::vector<double> three{10, 20, 30};
  std::vector<double> sum(3, -7);
  const std::vector<Term<double>> terms{{0, bad}, {2, two}, {1, three}};
  weighted_sum(std::span<double>(sum), std::span<const Term<double>>(terms));
  EXPECT_THAT(sum, ElementsAre(12, 24, 30));
  sum.assign(3, -7);
  weighted_sum(std::span<double>(sum), std::span(terms).first(2));
  EXPECT_THAT(sum, ElementsAre(2, 4, 0));
  weighted_sum(std::span<double>(sum), std::span(terms).first(1));
  EXPECT_THAT(sum, ElementsAre(0, 0, 0));
}

// Of many terms that nearly cancel: what a float holds after each would be off by far more.
TEST(WeightedSum, RoundsFloatsOnce) {
  const std::vector<float> one(5, 0.1F);
  std::vector<Term<float>> terms;
  double exact = 0;
  for (int i = 0; i < 1000; ++i) {
    terms.push_back({i % 2 == 0 ? 1000.1 : -1000, one});
    exact += terms.back().weight * static_cast<double>(0.1F);
  }
  std::vector<float> sum(5);
  weighted_sum(std::span<float>(sum), std::span<const Term<float>>(terms));
  EXPECT_THAT(sum, ::testing::Each(static_cast<float>(exact)));
}

// A script that goes through all codes with the same n, s and d need not know which take a d.
TEST(Registry, TakesWhatACodeHasAnyway) {
  for (const auto& [spec, same] : {std::pair{"frc:s=1,d=2", "frc:s=1"},
                                   {"crc:s=1,d=2", "crc:s=1"},
                                   {"cyclic_mds:s=1,d=2", "cyclic_mds:s=1"},
                                   {"uncoded:s=0,d=1", "uncoded:d=1"}}) {
    EXPECT_EQ(make(spec, 6)->spec(), same);
  }
  for (const auto& [spec, why] : {std::pair{"frc:s=1,d=3", "has d=2, not d=3"},
                                  {"crc:s=2,d=2", "has d=3, not d=2"},
                                  {"cyclic_mds:s=1,d=1", "has d=2, not d=1"},
                                  {"uncoded:s=1,d=2", "has s=0, not s=1"}}) {
    const auto made = make_code(spec, 6, 1);
    ASSERT_FALSE(made);
    EXPECT_THAT(to_string(made.error()), HasSubstr(why));
  }
}

TEST(Registry, SaysWhatIsWrongAndTheWayOut) {
  const auto error = [](const char* spec, std::uint32_t workers) {
    auto made = make_code(spec, workers, 1);
    return made ? std::string("made") : to_string(made.error());
  };
  EXPECT_THAT(error("frc:s=1", 5), HasSubstr("take 4 or 6 workers"));
  EXPECT_THAT(error("frc", 4), HasSubstr("needs s"));
  EXPECT_THAT(error("frc:", 4), HasSubstr("after the colon"));
  EXPECT_THAT(error("frc:s=x", 4), HasSubstr("expected an integer from 0"));
  EXPECT_THAT(error("frc:s=1,t=2", 4), HasSubstr("known: s"));
  EXPECT_THAT(error("frc:s=1,s=1", 4), HasSubstr("twice"));
  EXPECT_THAT(error("frk:s=1", 4), HasSubstr("did you mean 'frc'"));
  EXPECT_THAT(error("uncoded", 0), HasSubstr("1 to 1024"));
  EXPECT_THAT(error("lowrank(frc:s=1),rank=auto", 4), HasSubstr("here a linear code is needed"));
}

}  // namespace code_test
}  // namespace paceline::coding
