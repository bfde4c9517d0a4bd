#include "paceline/algo/coding/layered.h"

#include <cmath>
#include <numeric>
#include <string>

#include <gmock/gmock.h>

#include "paceline/algo/coding/encode.h"
#include "paceline/algo/coding/low_rank.h"
#include "paceline/algo/coding/registry.h"
#include "paceline/base/random.h"

namespace paceline::coding {
namespace layered_test {

using ::testing::HasSubstr;

constexpr std::uint64_t kSeed = 5;
// A vector, a layer, one that is wider than high, one too small to be sketched.
const std::vector<TensorShape> kTensors{{7}, {48, 32}, {20, 64}, {3, 3}};

std::size_t total_of(const std::vector<TensorShape>& tensors) {
  std::size_t total = 0;
  for (const TensorShape& tensor : tensors) total += tensor.size();
  return total;
}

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

// Workers and a server, step after step, each round from other survivors.
class Steps {
 public:
  Steps(const std::string& spec, std::uint32_t workers)
      : options_(*parse_low_rank(spec)),
        code_(std::move(*make_code(options_.inner, workers, kSeed))),
        decoder_(options_, {kTensors, 2, kSeed}, *code_) {
    for (std::uint32_t w = 0; w < workers; ++w) {
      sketchers_.emplace_back(LayeredShard{kTensors, 2, kSeed});
    }
  }

  // The relative error of the step's sum.
  double step(const std::vector<std::vector<float>>& partitions) {
    const std::vector<Ranks> ranks = decoder_.ranks();
    for (Sketcher& sketcher : sketchers_) {
      sketcher.begin(version_, ranks);
      EXPECT_EQ(sketcher.mixing(), decoder_.mixing(version_));
    }
    const Round first{std::vector<Ranks>(ranks.size()), ranks, true};
    rounds_ = 0;
    numbers_ = 0;
    send(first, decoder_.first_payload_floats(), partitions);
    while (const Round* more = decoder_.missing()) {
      send(Round(*more), decoder_.missing_payload_floats(), partitions);
    }
    std::vector<float> sum;
    decoder_.finish([&](std::size_t at, std::span<float> block) {
      EXPECT_EQ(at, sum.size()) << "in order, without gaps";
      sum.insert(sum.end(), block.begin(), block.end());
      std::ranges::fill(block, 0.0F);
    });
    ++version_;
    double error = 0;
    double size = 0;
    for (std::size_t i = 0; i < sum.size(); ++i) {
      double plain = 0;
      for (const auto& partition : partitions) plain += static_cast<double>(partition[i]);
      error += std::pow(plain - static_cast<double>(sum[i]), 2);
      size += plain * plain;
    }
    return std::sqrt(error / size);
  }

  std::uint32_t rounds() const { return rounds_; }
  std::size_t numbers() const { return numbers_; }  // that a worker sent in the step
  const std::vector<Ranks>& ranks() const { return decoder_.ranks(); }
  GradientCode& code() { return *code_; }

 private:
  void send(const Round& round, std::size_t floats,
            const std::vector<std::vector<float>>& partitions) {
    const std::uint32_t n = code_->shape().workers;
    std::vector<std::uint32_t> survivors;
    std::vector<std::vector<float>> payloads;
    for (std::uint32_t w = 0; w < n; ++w) {
      if (code_->shape().stragglers > 0 && w == (version_ + rounds_) % n) continue;
      std::vector<std::span<const float>> held;
      for (const std::uint32_t p : code_->partitions_of(w)) held.emplace_back(partitions[p]);
      survivors.push_back(w);
      payloads.emplace_back(floats);
      sketchers_[w].encode(round, held, code_->encoding_of(w), code_->shape().components,
                           payloads.back());
    }
    const std::vector<std::span<const float>> sent(payloads.begin(), payloads.end());
    ASSERT_TRUE(decoder_.take(version_, survivors, sent));
    ++rounds_;
    numbers_ += floats;
  }

  LowRankOptions options_;
  std::unique_ptr<GradientCode> code_;
  LayeredDecoder decoder_;
  std::vector<Sketcher> sketchers_;
  Version version_ = 0;
  std::uint32_t rounds_ = 0;
  std::size_t numbers_ = 0;
};

class Layered : public ::testing::TestWithParam<const char*> {};

TEST_P(Layered, SumIsThePlainOneWhateverTheRankDoes) {
  Steps run(GetParam(), 6);
  const std::uint32_t k = run.code().shape().partitions;
  const std::size_t full = total_of(kTensors);
  const std::uint32_t m = run.code().shape().components;
  const std::uint32_t ranks[] = {1, 1, 4, 3, 12, 12, 12, 12, 2, 32, 32, 1};
  bool raised = false;
  for (std::size_t t = 0; t < std::size(ranks); ++t) {
    const auto partitions = draw(k, ranks[t], t % 2 == 0, Rng(t));
    EXPECT_LE(run.step(partitions), 1e-5) << "step " << t;
    EXPECT_LE(run.rounds(), LayeredDecoder::kRounds);
    raised = raised || run.rounds() > 1;
    // Falling back costs the full gradient and its probes and no more, each segment rounded up.
    EXPECT_LE(run.numbers(), full / m + 2 * 8 + 12) << "step " << t;
  }
  EXPECT_TRUE(raised);
}

INSTANTIATE_TEST_SUITE_P(Codes, Layered,
                         ::testing::Values("lowrank(grouped:s=1,d=3),rank=auto",
                                           "lowrank(ye_abbe:s=1,d=3),rank=auto",
                                           "lowrank(ye_abbe:s=2,d=3),rank=3",
                                           "lowrank(frc:s=1),rank=auto", "lowrank(crc:s=2),rank=2",
                                           "lowrank(uncoded),rank=1",
                                           "lowrank(grouped:s=1,d=3),rank=10"));

TEST(LayeredRun, FollowsTheRank) {
  Steps run("lowrank(grouped:s=1,d=3),rank=auto", 6);
  const auto step = [&](std::uint32_t rank) { return run.step(draw(6, rank, true, Rng(rank))); };
  for (int i = 0; i < 200; ++i) ASSERT_LE(step(2), 1e-4);
  EXPECT_EQ(run.rounds(), 1U);
  EXPECT_EQ(run.ranks()[1], (Ranks{4, 8})) << "two, and two and six to be sure";
  const std::size_t few = run.numbers();
  for (int i = 0; i < 10; ++i) ASSERT_LE(step(11), 1e-4);
  EXPECT_EQ(run.rounds(), 1U) << "it has grown";
  EXPECT_GT(run.numbers(), 2 * few);
  EXPECT_GE(run.ranks()[1].columns, 11U);
  // Of full rank: after a few steps it is sent in full at once, in one round.
  for (int i = 0; i < 10; ++i) ASSERT_LE(step(40), 1e-4);
  EXPECT_EQ(run.rounds(), 1U);
  EXPECT_EQ(run.ranks()[1], Ranks{});
  // And low again: it is looked for now and then.
  for (int i = 0; i < 250; ++i) ASSERT_LE(step(2), 1e-4);
  EXPECT_EQ(run.numbers(), few);
}

TEST(LayeredRun, WithAToleranceTakesWhatIsNearEnough) {
  Steps run("lowrank(grouped:s=1,d=3),rank=auto,tolerance=0.3", 6);
  double worst = 0;
  std::size_t most = 0;
  for (std::uint64_t t = 0; t < 60; ++t) {
    // Of full rank, with most of it in two directions.
    auto partitions = draw(6, 2, true, Rng(t));
    const auto noise = draw(6, 40, false, Rng(t).stream("noise"));
    for (std::size_t p = 0; p < partitions.size(); ++p) {
      for (std::size_t i = 0; i < partitions[p].size(); ++i) {
        partitions[p][i] += 0.005F * noise[p][i];
      }
    }
    worst = std::max(worst, run.step(partitions));
    most = std::max(most, run.numbers());
  }
  EXPECT_GT(worst, 1e-3);
  EXPECT_LT(worst, 0.6);  // eight probes estimate
  EXPECT_LT(run.numbers(), total_of(kTensors) / 4);
}

TEST(LayeredRun, SaysOfAShardWithoutLayersThatNothingIsMixed) {
  const auto code = *make_code("grouped:s=1,d=3", 6, kSeed);
  LayeredDecoder decoder(*parse_low_rank("lowrank(grouped:s=1,d=3)"), {{{10}, {3, 3}}, 0, kSeed},
                         *code);
  EXPECT_EQ(decoder.mixing(3), 0U);
  EXPECT_EQ(decoder.first_payload_floats(), 10U);  // (10 + 9) / 2
}

TEST(LayeredRun, MixesEachVersionAndEachTensorAnew) {
  Sketcher one({{{48, 32}}, 0, kSeed});
  Sketcher other({{{48, 32}}, 1, kSeed});
  const std::vector<Ranks> ranks{{4, 8}};
  one.begin(1, ranks);
  other.begin(1, ranks);
  const std::uint64_t first = one.mixing();
  EXPECT_NE(first, other.mixing());
  one.begin(2, ranks);
  EXPECT_NE(first, one.mixing());
  one.begin(1, ranks);
  EXPECT_EQ(first, one.mixing());
}

TEST(LayeredRun, RefusesRanksThatAreNotOfItsTensors) {
  const std::vector<TensorShape> tensors{{7}, {48, 32}};
  const auto why = [&](std::vector<Ranks> from, std::vector<Ranks> to, bool is_first) {
    const auto made = segments_of(tensors, {std::move(from), std::move(to), is_first});
    return made ? std::string() : to_string(made.error());
  };
  EXPECT_EQ(why({{}, {}}, {{}, {4, 8}}, true), "");
  EXPECT_THAT(why({{}}, {{}}, true), HasSubstr("1 tensors, not of 2"));
  EXPECT_THAT(why({{}, {}}, {{1, 1}, {}}, true), HasSubstr("tensor 0"));
  EXPECT_THAT(why({{}, {}}, {{}, {33, 40}}, true), HasSubstr("shape is 48 x 32"));
  EXPECT_THAT(why({{}, {}}, {{}, {4, 49}}, true), HasSubstr("tensor 1"));
  EXPECT_THAT(why({{}, {4, 8}}, {{}, {3, 8}}, false), HasSubstr("from 4, 8 to 3, 8"));
  EXPECT_THAT(why({{}, {4, 8}}, {{}, {5, 9}}, true), HasSubstr("that is the first one"));
  EXPECT_THAT(why({{}, {}}, {{}, {5, 9}}, false), HasSubstr("that is not the first one"));
}

}  // namespace layered_test
}  // namespace paceline::coding
