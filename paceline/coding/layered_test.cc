#include "paceline/coding/layered.h"

#include <cmath>
#include <string>

#include <gmock/gmock.h>

#include "paceline/base/random.h"
#include "paceline/coding/registry.h"

namespace paceline::coding {
namespace layered_test {

using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::IsEmpty;

constexpr std::uint64_t kSeed = 5;
// A vector, a layer, one that is wider than high, one too small to be sketched.
const std::vector<TensorShape> kTensors{{7}, {101, 35}, {30, 700}, {3, 3}};

// Gradients of the partitions; each matrix is the sum of `rank` products of a column and a row,
// both drawn for each partition, unless they share their columns.
std::vector<std::vector<float>> draw(std::uint32_t partitions, std::uint32_t rank, bool shared,
                                     Rng rng) {
  std::vector<std::vector<float>> out;
  const auto unit = [](Rng& from) { return static_cast<float>(2 * from.unit() - 1); };
  for (std::uint32_t k = 0; k < partitions; ++k) {
    std::vector<float>& gradient = out.emplace_back();
    for (std::size_t t = 0; t < kTensors.size(); ++t) {
      std::vector<float> values(kTensors[t].size());
      Rng own = rng.stream("partition", k).stream("tensor", t);
      Rng columns = shared ? rng.stream("columns", t) : own.stream("columns");
      if (kTensors[t].columns == 1) {
        for (float& value : values) value = unit(own);
      }
      for (std::uint32_t r = 0; r < rank && kTensors[t].columns > 1; ++r) {
        std::vector<float> column(kTensors[t].rows);
        std::vector<float> row(kTensors[t].columns);
        for (float& value : column) value = unit(columns);
        for (float& value : row) value = unit(own);
        for (std::size_t i = 0; i < values.size(); ++i) {
          values[i] += column[i / row.size()] * row[i % row.size()];
        }
      }
      gradient.insert(gradient.end(), values.begin(), values.end());
    }
  }
  return out;
}

// Six workers send sketches of rank 3, and worker 1 is late. Returns the tensors that had to be
// sent uncompressed afterwards.
std::vector<std::uint32_t> plain_ones(const char* spec,
                                      const std::vector<std::vector<float>>& partitions) {
  const auto code = *make_code(spec, 6, kSeed);
  const std::uint32_t survivors[] = {0, 2, 3, 4, 5};
  std::vector<float> sum(partitions[0].size(), NAN);
  const auto send = [&](LayeredWord word) {
    std::vector<std::vector<float>> payloads;
    for (const std::uint32_t w : survivors) {
      std::vector<std::span<const float>> held;
      for (const std::uint32_t p : code->partitions_of(w)) held.emplace_back(partitions[p]);
      payloads.emplace_back(word.floats(code->shape().components));
      word.encode(code->encoding_of(w), code->shape().components, held, payloads.back());
    }
    const std::vector<std::span<const float>> sent(payloads.begin(), payloads.end());
    return word.decode(*code, survivors, sent, sum).value();
  };
  const LayeredWord word(kTensors, RankTracker(kTensors, 3).at(0));
  EXPECT_LT(word.floats(1), sum.size() / 4);
  std::vector<std::uint32_t> failed = send(word);
  EXPECT_THAT(send(word.plain(failed)), IsEmpty());
  double error = 0;
  double size = 0;
  for (std::size_t i = 0; i < sum.size(); ++i) {
    double plain = 0;
    for (const auto& partition : partitions) plain += static_cast<double>(partition[i]);
    error += std::pow(plain - static_cast<double>(sum[i]), 2);
    size += plain * plain;
  }
  EXPECT_LE(error, 1e-10 * size) << spec;
  return failed;
}

TEST(LayeredWord, GivesThePlainSumWhateverTheRankIs) {
  for (const char* spec : {"grouped:s=1,d=3", "ye_abbe:s=1,d=3", "frc:s=1", "crc:s=2"}) {
    for (const std::uint32_t rank : {0U, 1U, 3U})
      EXPECT_THAT(plain_ones(spec, draw(6, rank, true, Rng(rank))), IsEmpty()) << spec;
    EXPECT_THAT(plain_ones(spec, draw(6, 6, true, Rng(1))), ElementsAre(1, 2)) << spec;
  }
}

TEST(LayeredWord, NeedsOnlyTheRankOfEachGroup) {
  EXPECT_THAT(plain_ones("grouped:s=1,d=3", draw(6, 1, false, Rng(1))), IsEmpty());
  EXPECT_THAT(plain_ones("ye_abbe:s=1,d=3", draw(6, 1, false, Rng(1))), ElementsAre(1, 2));
}

TEST(LayeredWord, FindsAFewSmallEntriesBeyondTheRank) {
  auto partitions = draw(6, 3, true, Rng(1));
  for (std::size_t i = 0; i < 8; ++i) partitions[0][7 + 36 * i] += 0.01F;
  EXPECT_THAT(plain_ones("frc:s=1", partitions), ElementsAre(1));
}

TEST(RankTracker, SendsAFailedTensorPlainlyAndLaterDoublesItsRank) {
  RankTracker tracker(kTensors, 8);
  for (const std::uint32_t tensor : {1U, 2U, 2U, 9U}) tracker.fail(tensor, 5);
  EXPECT_THAT(tracker.at(6), ElementsAre(0, 0, 0, 0));
  EXPECT_THAT(tracker.at(5 + RankTracker::kPause), ElementsAre(0, 0, 16, 0));
}

TEST(LowRank, HasNoRankThatNoLayerHas) {
  const std::vector<TensorShape> tensors{{9000}, {64, 1568}, {10, 64}};
  const auto check = [&](const char* spec) { return check_rank(*parse_low_rank(spec), tensors); };
  EXPECT_TRUE(check("lowrank(frc:s=1),rank=auto"));
  EXPECT_TRUE(check("lowrank(frc:s=1),rank=64"));
  EXPECT_THAT(to_string(check("lowrank(frc:s=1),rank=65").error()), HasSubstr("from 1 to 64"));
}

TEST(LowRank, SaysWhyItSavesNothing) {
  std::vector<Tensor> tensors{{.shape = {200, 100}}, {.shape = {40, 40}}};
  const auto warning = [&](std::uint64_t first_rank, const std::vector<std::uint32_t>& ranks) {
    return no_saving_warning(tensors, first_rank, ranks).value_or("");
  };
  EXPECT_EQ(warning(8, {8, 0}), "");
  EXPECT_THAT(warning(8, {0, 8}), HasSubstr("a rank above 8"));
  EXPECT_THAT(warning(64, {0, 0}), HasSubstr("too small for rank 64"));
  tensors[0].shape = {200, 100, 3, 3};
  EXPECT_THAT(warning(8, {0, 8}), HasSubstr("few of this model's weights"));
  tensors[0].kind = TensorKind::Frozen;
  EXPECT_EQ(warning(8, {0, 8}), "");
}

TEST(LowRank, ReadsItsSpelling) {
  const auto options = parse_low_rank("lowrank(grouped:s=1,d=3),rank=auto");
  ASSERT_TRUE(options);
  EXPECT_EQ(options->spec(), "lowrank(grouped:s=1,d=3),rank=auto");
  EXPECT_EQ(parse_low_rank(options->spec())->spec(), options->spec());
  EXPECT_EQ(parse_low_rank("lowrank(ye_abbe:s=1,d=3),rank=8")->rank, 8U);
  const auto error = [](const char* spec) {
    const auto parsed = parse_low_rank(spec);
    return parsed ? std::string("parsed") : to_string(parsed.error());
  };
  EXPECT_THAT(error("lowrank(grouped:s=1"), HasSubstr("not closed"));
  EXPECT_THAT(error("lowrank()"), HasSubstr("missing"));
  EXPECT_EQ(parse_low_rank("lowrank,rank=3")->spec(), "lowrank(uncoded),rank=3");
  EXPECT_THAT(error("lowrank(frc:s=1)rank=2"), HasSubstr("follows the parenthesis"));
  EXPECT_THAT(error("lowrank(frc:s=1),rank=0"), HasSubstr("expected auto or an integer"));
  EXPECT_THAT(error("lowrank(lowrank(frc:s=1))"), HasSubstr("must be linear"));
  EXPECT_THAT(error("frc:s=1"), HasSubstr("not a low-rank code"));
  EXPECT_THAT(error("lowrank(frc:s=1),ranks=3"), HasSubstr("'ranks' is unknown"));
}

}  // namespace layered_test
}  // namespace paceline::coding
