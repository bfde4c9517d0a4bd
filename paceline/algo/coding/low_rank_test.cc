#include "paceline/algo/coding/low_rank.h"

#include <algorithm>
#include <cmath>
#include <limits>

#include <gmock/gmock.h>

#include "paceline/algo/coding/frames.h"
#include "paceline/algo/coding/survivor_sets.h"
#include "paceline/algo/coding/testing.h"

namespace paceline::coding {
namespace low_rank_test {

using ::testing::ElementsAre;
using ::testing::HasSubstr;

template <typename T>
using RowMajor = Eigen::Matrix<T, Eigen::Dynamic, Eigen::Dynamic, Eigen::RowMajor>;

template <typename T>
Gradient<T> view(const RowMajor<T>& matrix) {
  return Gradient<T>(matrix.data(), matrix.rows(), matrix.cols());
}

RowMajor<double> of_rank(Eigen::Index p, Eigen::Index q, Eigen::Index rank, Rng& rng) {
  if (rank == 0) return RowMajor<double>::Zero(p, q);
  return gaussian(p, rank, rng) * gaussian(rank, q, rng);
}

// With singular values from 1 down to `least`.
RowMajor<double> of_spectrum(Eigen::Index p, Eigen::Index q, const Eigen::VectorXd& values,
                             Rng& rng) {
  return random_frame(p, values.size(), rng) * values.asDiagonal() *
         random_frame(q, values.size(), rng).transpose();
}

template <typename T>
std::vector<T> sketch_of(const Mixing<T>& mixing, const RowMajor<T>& gradient, Ranks from,
                         Ranks to) {
  const auto p = static_cast<std::size_t>(gradient.rows());
  const auto q = static_cast<std::size_t>(gradient.cols());
  std::vector<T> numbers(sketch_size(p, q, to) - sketch_size(p, q, from));
  sketch<T>(mixing, view(gradient), from, to, numbers);
  return numbers;
}

// Sketches each partition, encodes what a worker holds, leaves out all but the survivors, decodes.
// Also says how many numbers a worker sent.
template <typename T>
struct Chain {
  Chain(GradientCode& code, const std::vector<RowMajor<double>>& partitions, Ranks ranks,
        std::uint64_t seed)
      : code_(code),
        p_(static_cast<std::uint32_t>(partitions[0].rows())),
        q_(static_cast<std::uint32_t>(partitions[0].cols())),
        ranks_(ranks),
        mixing_(p_, q_, 64, Rng(seed)),
        prober_(p_, q_, Rng(seed)) {
    const Mixing<T> mixing(p_, q_, 64, Rng(seed));
    std::vector<std::vector<T>> numbers;
    std::vector<std::vector<T>> probes;
    for (const auto& partition : partitions) {
      const RowMajor<T> gradient = partition.template cast<T>();
      numbers.push_back(sketch_of<T>(mixing, gradient, {}, ranks));
      prober_.of(view(gradient), probes.emplace_back(Probes<T>::kCount));
    }
    for (std::uint32_t w = 0; w < code.shape().workers; ++w) {
      payloads_.push_back(encoded(w, numbers));
      probes_.push_back(encoded(w, probes));
    }
  }

  std::vector<T> encoded(std::uint32_t worker, const std::vector<std::vector<T>>& vectors) const {
    std::vector<std::span<const T>> held;
    for (const std::uint32_t p : code_.partitions_of(worker)) held.emplace_back(vectors[p]);
    std::vector<T> payload(component_length(vectors[0].size(), code_.shape().components));
    encode<T>(code_, worker, held, payload);
    return payload;
  }

  std::optional<std::vector<Factors>> decode_from(const std::vector<std::uint32_t>& survivors,
                                                  double tolerance) {
    std::vector<std::span<const T>> payloads;
    std::vector<std::span<const T>> probes;
    for (const std::uint32_t w : survivors) {
      payloads.emplace_back(payloads_[w]);
      probes.emplace_back(probes_[w]);
    }
    const auto views = views_of(**code_.decoding_of(survivors), survivors, code_.groups());
    LayerDecoder<T> decoder(p_, q_, views.size());
    std::vector<T> numbers(sketch_size(p_, q_, ranks_));
    std::vector<T> probed(Probes<T>::kCount);
    for (std::size_t v = 0; v < views.size(); ++v) {
      decode<T>(views[v], payloads, numbers);
      decode<T>(views[v], probes, probed);
      decoder.extend(ranks_, v, numbers);
      decoder.probe(v, probed);
    }
    auto rebuilt = decoder.rebuild(mixing_, prober_, tolerance, kNoise<T>);
    if (!rebuilt) return std::nullopt;
    return std::move(rebuilt->parts);
  }

  std::size_t numbers_sent() const { return payloads_[0].size(); }

  GradientCode& code_;
  std::uint32_t p_;
  std::uint32_t q_;
  Ranks ranks_;
  Mixing<double> mixing_;
  Probes<T> prober_;
  std::vector<std::vector<T>> payloads_;
  std::vector<std::vector<T>> probes_;
};

Eigen::MatrixXd total(const std::vector<Factors>& parts) {
  Eigen::MatrixXd sum = parts[0].left * parts[0].right;
  for (std::size_t i = 1; i < parts.size(); ++i) sum += parts[i].left * parts[i].right;
  return sum;
}

// ---- worked by hand ----

TEST(Sketch, OfRankOneIsAsWorkedByHand) {
  const Mixing<double> plain(3, 3, 0, Rng(1));
  RowMajor<double> first(3, 3);
  first << 1, 1, 1, 2, 2, 2, 3, 3, 3;
  RowMajor<double> second(3, 3);
  second << 0, 3, 4, 0, 6, 8, 0, 9, 12;
  EXPECT_THAT(sketch_of(plain, first, {}, {1, 1}), ElementsAre(1, 2, 3, 1, 1));
  EXPECT_THAT(sketch_of(plain, second, {}, {1, 1}), ElementsAre(0, 0, 0, 3, 4));
  Hook hook(3, 3);
  hook.extend<double>({1, 1}, std::vector<double>{1, 2, 3, 4, 5});
  const Factors rebuilt = rebuild(hook, 1e-13);
  EXPECT_TRUE((rebuilt.left * rebuilt.right).isApprox(Eigen::MatrixXd(first + second), 1e-12));
}

// Both partitions at all of three workers, of which one may be missing: x1, x2 and x1 + x2 of the
// sum's sketch (1, 2, 3, 4, 5) and a zero. Three numbers each instead of nine.
TEST(LowRank, OfThreeWorkersSendsWhatIsWorkedByHand) {
  const Mixing<double> plain(3, 3, 0, Rng(1));
  RowMajor<double> first(3, 3);
  first << 1, 1, 1, 2, 2, 2, 3, 3, 3;
  RowMajor<double> second(3, 3);
  second << 0, 3, 4, 0, 6, 8, 0, 9, 12;
  const auto sketches = {sketch_of(plain, first, {}, {1, 1}), sketch_of(plain, second, {}, {1, 1})};
  Eigen::MatrixXd matrix(3, 4);
  matrix << 1, 0, 1, 0, 0, 1, 0, 1, 1, 1, 1, 1;
  const auto code = code_of(matrix, 1, 2);
  const std::vector<std::span<const double>> held(sketches.begin(), sketches.end());
  std::vector<std::vector<double>> sent(3, std::vector<double>(3));
  for (std::uint32_t w = 0; w < 3; ++w) encode<double>(*code, w, held, sent[w]);
  EXPECT_THAT(sent, ElementsAre(ElementsAre(1, 2, 3), ElementsAre(4, 5, 0), ElementsAre(5, 7, 3)));
  for (const auto& survivors : subsets(3, 2)) {
    const std::vector<std::span<const double>> payloads{sent[survivors[0]], sent[survivors[1]]};
    std::vector<double> sum(5);
    decode<double>(**code->decoding_of(survivors), payloads, sum);
    Hook hook(3, 3);
    hook.extend<double>({1, 1}, std::span<const double>(sum));
    const Factors rebuilt = rebuild(hook, 1e-13);
    EXPECT_TRUE((rebuilt.left * rebuilt.right).isApprox(Eigen::MatrixXd(first + second), 1e-12));
  }
}

TEST(Sketch, OfRankTwoIsAsWorkedByHand) {
  const Mixing<double> plain(3, 3, 0, Rng(1));
  RowMajor<double> gradient(3, 3);
  gradient << 2, 1, 3, 1, 1, 2, 3, 2, 5;
  EXPECT_THAT(sketch_of(plain, gradient, {}, {2, 2}), ElementsAre(2, 1, 3, 1, 1, 2, 3, 2));
  Hook hook(3, 3);
  hook.extend<double>({2, 2}, std::vector<double>{2, 1, 3, 1, 1, 2, 3, 2});
  const Factors rebuilt = rebuild(hook, 1e-13);
  EXPECT_NEAR((rebuilt.left * rebuilt.right)(2, 2), 5, 1e-12);
  // With rank 1 the entry comes out as 4.5: a probe there shows it.
  Hook less(3, 3);
  less.extend<double>({1, 1}, std::vector<double>{2, 1, 3, 1, 3});
  const Factors wrong = rebuild(less, 1e-13);
  EXPECT_NEAR((wrong.left * wrong.right)(2, 2), 4.5, 1e-12);
}

// ---- exact rank ----

struct Exact {
  const char* code;
  std::uint32_t workers;
  Eigen::Index rank, p, q;
};

class ExactRank : public ::testing::TestWithParam<Exact> {};

TEST_P(ExactRank, OfTheSumIsRebuiltFromAnySurvivors) {  // S2
  const Exact& c = GetParam();
  const auto code = make(c.code, c.workers);
  Rng rng(7);
  // The parts share the spaces of their sum.
  const Eigen::MatrixXd left = gaussian(c.p, c.rank, rng);
  std::vector<RowMajor<double>> partitions;
  Eigen::MatrixXd sum = Eigen::MatrixXd::Zero(c.p, c.q);
  for (std::uint32_t i = 0; i < code->shape().partitions; ++i) {
    partitions.emplace_back(left * gaussian(c.rank, c.q, rng));
    sum += partitions.back();
  }
  const auto rank = static_cast<std::uint32_t>(c.rank);
  Chain<double> in_double(*code, partitions, {rank + 2, rank + 6}, 3);
  Chain<float> in_float(*code, partitions, {rank + 2, rank + 6}, 3);
  Chain<double> square(*code, partitions, {rank, rank}, 3);
  const std::uint32_t saved = code->shape().load - code->shape().stragglers;
  const auto least = static_cast<std::size_t>(c.rank * (c.p + c.q - c.rank));
  EXPECT_EQ(square.numbers_sent(), (least + saved - 1) / saved);
  for (const Missing& missing : missing_sets(c.workers, code->shape().stragglers, 25, Rng(5))) {
    const auto survivors = without(c.workers, missing);
    const auto exact = in_double.decode_from(survivors, 1e-8);
    ASSERT_TRUE(exact);
    EXPECT_EQ(exact->size(), 1U);
    EXPECT_LE((total(*exact) - sum).norm(), 1e-10 * sum.norm());
    const auto rounded = in_float.decode_from(survivors, kTolerance);
    ASSERT_TRUE(rounded);
    EXPECT_LE((total(*rounded) - sum).norm(), 1e-4 * sum.norm());
    const auto least_numbers = square.decode_from(survivors, 1e-6);
    ASSERT_TRUE(least_numbers);
    EXPECT_LE((total(*least_numbers) - sum).norm(), 1e-6 * sum.norm());
  }
}

TEST_P(ExactRank, OfEachGroupIsRebuiltFromTheSamePayloads) {  // S3
  const Exact& c = GetParam();
  const auto code = make(c.code, c.workers);
  ASSERT_GE(code->groups().size(), 2U);
  Rng rng(8);
  const auto load = code->shape().load;
  std::vector<RowMajor<double>> partitions;
  Eigen::MatrixXd sum = Eigen::MatrixXd::Zero(c.p, c.q);
  Eigen::MatrixXd left;
  for (std::uint32_t i = 0; i < code->shape().partitions; ++i) {
    if (i % load == 0) left = gaussian(c.p, c.rank, rng);  // a group's own space
    partitions.emplace_back(left * gaussian(c.rank, c.q, rng));
    sum += partitions.back();
  }
  const auto rank = static_cast<std::uint32_t>(c.rank);
  Chain<double> in_double(*code, partitions, {rank + 2, rank + 6}, 3);
  Chain<float> in_float(*code, partitions, {rank + 2, rank + 6}, 3);
  Chain<double> square(*code, partitions, {rank, rank}, 3);
  const std::uint32_t saved = load - code->shape().stragglers;
  const auto least = static_cast<std::size_t>(c.rank * (c.p + c.q - c.rank));
  EXPECT_EQ(square.numbers_sent(), (least + saved - 1) / saved);
  for (const Missing& missing : missing_sets(c.workers, code->shape().stragglers, 12, Rng(5))) {
    const auto survivors = without(c.workers, missing);
    const auto exact = in_double.decode_from(survivors, 1e-8);
    ASSERT_TRUE(exact);
    EXPECT_EQ(exact->size(), code->groups().size());
    EXPECT_LE((total(*exact) - sum).norm(), 1e-10 * sum.norm());
    const auto rounded = in_float.decode_from(survivors, 1e-5);
    ASSERT_TRUE(rounded);
    EXPECT_LE((total(*rounded) - sum).norm(), 1e-4 * sum.norm());
    EXPECT_TRUE(square.decode_from(survivors, 1e-6));
  }
}

INSTANTIATE_TEST_SUITE_P(LowRank, ExactRank,
                         ::testing::Values(Exact{"grouped:s=1,d=3", 6, 4, 48, 32},
                                           Exact{"grouped:s=2,d=3", 6, 4, 48, 32},
                                           Exact{"grouped:s=1,d=4", 8, 5, 64, 40},
                                           Exact{"grouped:s=2,d=5", 10, 6, 80, 60},
                                           Exact{"grouped:s=1,d=3", 7, 3, 33, 50},
                                           Exact{"frc:s=1", 6, 4, 48, 32},
                                           Exact{"grouped:s=2,d=5", 20, 8, 96, 64},
                                           Exact{"grouped:s=2,d=5", 100, 4, 64, 48}));

// ---- the certificate ----

TEST(Certificate, RejectsARankTooManyAndNeverOneThatIsThere) {
  const auto code = make("uncoded", 1);
  const std::vector<std::uint32_t> all{0};
  Rng rng(9);
  int rejected = 0;
  int accepted = 0;
  for (std::uint64_t draw = 0; draw < 1000; ++draw) {
    const Ranks ranks{4, 8};
    Eigen::VectorXd values = Eigen::VectorXd::Ones(5);
    values[4] = 1e-2;
    Chain<double> above(*code, {of_spectrum(24, 20, values, rng)}, ranks, draw);
    if (!above.decode_from(all, 1e-8)) ++rejected;
    Chain<double> enough(*code, {of_rank(24, 20, 1 + static_cast<Eigen::Index>(draw % 4), rng)},
                         ranks, draw);
    if (enough.decode_from(all, 1e-8)) ++accepted;
  }
  EXPECT_EQ(rejected, 1000);
  EXPECT_EQ(accepted, 1000);
}

// Units that are dead leave a few entries only: what unmixed or Hadamard-mixed sketches stumble on.
TEST(Certificate, AcceptsSparseGradientsOfDeadUnits) {
  const auto code = make("uncoded", 1);
  const std::vector<std::uint32_t> all{0};
  Rng rng(10);
  for (std::uint64_t draw = 0; draw < 400; ++draw) {
    RowMajor<double> gradient = RowMajor<double>::Zero(64, 64);
    const auto rank = static_cast<std::uint32_t>(1U << (draw % 4));
    for (std::uint32_t i = 0; i < rank; ++i) {
      gradient(static_cast<Eigen::Index>(rng.below(64)), static_cast<Eigen::Index>(rng.below(64))) =
          1 + rng.unit();
    }
    Chain<double> square(*code, {gradient}, {rank, rank}, draw);
    const auto rebuilt = square.decode_from(all, 1e-6);
    ASSERT_TRUE(rebuilt) << "draw " << draw;
    EXPECT_LE((total(*rebuilt) - gradient).norm(), 1e-6 * gradient.norm());
  }
}

TEST(Certificate, RejectsSparseGradientsOfARankTooMany) {
  const auto code = make("uncoded", 1);
  const std::vector<std::uint32_t> all{0};
  Rng rng(12);
  int rejected = 0;
  for (std::uint64_t draw = 0; draw < 1000; ++draw) {
    const auto rank = static_cast<std::uint32_t>(1U << (draw % 4));
    RowMajor<double> gradient = RowMajor<double>::Zero(64, 64);
    // Each in a row and a column of its own; the last is the least.
    for (Eigen::Index i = 0; i <= rank; ++i) gradient(5 * i, 63 - 3 * i) = 1 + rng.unit();
    gradient(5 * rank, 63 - 3 * rank) = 2e-2;
    Chain<double> square(*code, {gradient}, {rank, rank}, draw);
    if (!square.decode_from(all, 1e-6)) ++rejected;
  }
  EXPECT_EQ(rejected, 1000);
}

TEST(Certificate, RefusesWhatIsNoNumberAndTakesZero) {
  const auto code = make("grouped:s=1", 4);
  std::vector<RowMajor<double>> partitions(4, RowMajor<double>::Zero(12, 10));
  const std::vector<std::uint32_t> survivors{0, 3};
  Chain<double> zero(*code, partitions, {3, 7}, 1);
  const auto rebuilt = zero.decode_from(survivors, 1e-8);
  ASSERT_TRUE(rebuilt);
  EXPECT_TRUE(total(*rebuilt).isZero(0));
  partitions[2](1, 1) = std::numeric_limits<double>::quiet_NaN();
  Chain<double> poisoned(*code, partitions, {3, 7}, 1);
  EXPECT_FALSE(poisoned.decode_from(survivors, 1e-8));
}

// The sum first, then the groups, and neither where neither has the rank: no false accept.
TEST(LowRank, TriesTheSumThenTheGroups) {
  const auto code = make("grouped:s=1", 6);  // three groups of two
  const auto survivors = std::vector<std::uint32_t>{0, 2, 5};
  Rng rng(11);
  for (std::uint64_t draw = 0; draw < 100; ++draw) {
    const RowMajor<double> noise = of_rank(40, 30, 30, rng);
    const std::vector<RowMajor<double>> shared = {
        of_rank(40, 30, 2, rng), of_rank(40, 30, 2, rng),  RowMajor<double>(noise),
        of_rank(40, 30, 0, rng), RowMajor<double>(-noise), of_rank(40, 30, 0, rng)};
    const auto sum = Chain<double>(*code, shared, {6, 10}, draw).decode_from(survivors, 1e-8);
    ASSERT_TRUE(sum);
    EXPECT_EQ(sum->size(), 1U);
    std::vector<RowMajor<double>> parts;
    for (int i = 0; i < 6; ++i) parts.push_back(of_rank(40, 30, 2, rng));
    const auto groups = Chain<double>(*code, parts, {6, 10}, draw).decode_from(survivors, 1e-8);
    ASSERT_TRUE(groups);
    EXPECT_EQ(groups->size(), 3U);
    parts[0] = of_rank(40, 30, 7, rng);
    EXPECT_FALSE(Chain<double>(*code, parts, {6, 10}, draw).decode_from(survivors, 1e-8));
  }
}

// ---- nested ----

TEST(Sketch, RaisedResendsNothingAndEqualsAFreshOne) {
  Rng rng(12);
  const RowMajor<double> gradient = of_rank(20, 16, 16, rng);
  const Mixing<double> mixing(20, 16, 16, Rng(4));
  Hook raised(20, 16);
  std::size_t sent = 0;
  Ranks from;
  for (const Ranks to : {Ranks{2, 5}, Ranks{3, 5}, Ranks{3, 9}, Ranks{11, 15}, Ranks{16, 20}}) {
    const auto numbers = sketch_of(mixing, gradient, from, to);
    sent += numbers.size();
    raised.extend<double>(to, numbers);
    Hook fresh(20, 16);
    fresh.extend<double>(to, sketch_of(mixing, gradient, {}, to));
    EXPECT_TRUE(raised.left().isApprox(fresh.left(), 1e-12));
    EXPECT_TRUE(to.columns == 16 || raised.top().isApprox(fresh.top(), 1e-12));
    from = to;
  }
  EXPECT_EQ(sent, 20U * 16U);  // in the end everything, once
  const Factors all = unmix(mixing, rebuild(raised, 1e-13));
  EXPECT_LE((all.left * all.right - gradient).norm(), 1e-12 * gradient.norm());
}

TEST(Sketch, StepsUntilTheCertificateAcceptsCostWhatTheRankCosts) {
  Rng rng(13);
  for (const auto& [rank, total_sent] :
       {std::pair{3, 1224U}, {11, 1784U}, {30, 4104U}, {64, 6152U}}) {
    const RowMajor<double> gradient = of_rank(96, 64, rank, rng);
    const Mixing<double> mixing(96, 64, 64, Rng(4));
    const Probes<double> prober(96, 64, Rng(4));
    std::vector<double> probes(Probes<double>::kCount);
    prober.of(view(gradient), probes);
    std::size_t sent = probes.size();
    Hook hook(96, 64);
    Ranks from;
    for (std::uint32_t r = 8;; r += 4) {
      const auto numbers = sketch_of(mixing, gradient, from, {r, r});
      sent += numbers.size();
      hook.extend<double>({r, r}, numbers);
      from = {r, r};
      if (prober.error_of(unmix(mixing, rebuild(hook, 1e-13)), probes) <= 1e-7) break;
      ASSERT_LT(r, 64U);
    }
    EXPECT_EQ(sent, total_sent);
  }
}

TEST(Mixing, IsOrthogonalFreshAndKnownByItsHash) {
  const Mixing<double> mixing(12, 9, 5, Rng(1).stream("layer", 3));
  const Eigen::MatrixXd left = mixing.left_columns(0, 12);
  EXPECT_LE((left.transpose() * left - Eigen::MatrixXd::Identity(12, 12)).norm(), 1e-12);
  const Eigen::MatrixXd right = mixing.right_columns(0, 9);
  EXPECT_LE((right.transpose() * right - Eigen::MatrixXd::Identity(9, 9)).norm(), 1e-12);
  EXPECT_EQ(mixing.hash(), Mixing<float>(12, 9, 5, Rng(1).stream("layer", 3)).hash());
  EXPECT_NE(mixing.hash(), Mixing<double>(12, 9, 5, Rng(1).stream("layer", 4)).hash());
  EXPECT_NE(mixing.hash(), Mixing<double>(12, 9, 5, Rng(2).stream("layer", 3)).hash());
  EXPECT_NE(mixing.hash(), Mixing<double>(12, 9, 6, Rng(1).stream("layer", 3)).hash());
}

// ---- approximate rank ----

TEST(Sketch, OfApproximateRankStaysNearTheBest) {
  Rng rng(15);
  std::vector<double> ratios;
  for (std::uint64_t draw = 0; draw < 60; ++draw) {
    Eigen::VectorXd values = Eigen::VectorXd::Constant(192, 1e-3);
    values.head(16).setOnes();
    const RowMajor<double> gradient = of_spectrum(256, 192, values, rng);
    const Mixing<double> mixing(256, 192, 40, Rng(draw));
    Hook hook(256, 192);
    hook.extend<double>({20, 40}, sketch_of(mixing, gradient, {}, {20, 40}));
    const Factors rebuilt = unmix(mixing, rebuild(hook, 1e-13));
    const double best = values.tail(176).norm();
    ratios.push_back((rebuilt.left * rebuilt.right - gradient).norm() / best);
  }
  std::ranges::nth_element(ratios, ratios.begin() + 30);
  EXPECT_LE(ratios[30], 3.5);
  EXPECT_GE(ratios[30], 1);
}

// ---- choosing ----

TEST(AdaptiveRank, GrowsByAQuarterAndShrinksWhenItHasRoom) {
  AdaptiveRank rank(8, 64);
  EXPECT_TRUE(rank.extend());
  EXPECT_EQ(rank.rank(), 12U);
  for (int i = 0; i < 6; ++i) EXPECT_TRUE(rank.extend());  // 16, 20, 25, 31, 38, 47
  EXPECT_EQ(rank.rank(), 47U);
  EXPECT_TRUE(rank.extend());
  EXPECT_TRUE(rank.extend());
  EXPECT_EQ(rank.rank(), 64U);
  EXPECT_FALSE(rank.extend());
  for (int i = 0; i < 19; ++i) rank.accept(true);
  rank.accept(false);  // no room this time
  for (int i = 0; i < 19; ++i) rank.accept(true);
  EXPECT_EQ(rank.rank(), 64U);
  rank.accept(true);
  EXPECT_EQ(rank.rank(), 62U);
}

TEST(LowRank, SendsInFullWhatRankDoesNotPayFor) {
  EXPECT_EQ(ranks_for(4, 100, 50), (Ranks{6, 10}));
  EXPECT_EQ(ranks_for(4, 100, 50, SketchKind::Double), (Ranks{4, 8}));
  EXPECT_EQ(ranks_for(1, 100, 1), std::nullopt);
  EXPECT_EQ(ranks_for(9, 100, 10), std::nullopt);
  EXPECT_EQ(ranks_for(2, 6, 9), std::nullopt);
}

TEST(LowRank, HasNoRankThatNoLayerHas) {
  const std::vector<TensorShape> tensors{{9000}, {64, 1568}, {10, 64}};
  const auto check = [&](const char* spec) { return check_rank(*parse_low_rank(spec), tensors); };
  EXPECT_TRUE(check("lowrank(frc:s=1),rank=auto"));
  EXPECT_TRUE(check("lowrank(frc:s=1),rank=64"));
  EXPECT_THAT(to_string(check("lowrank(frc:s=1),rank=65").error()), HasSubstr("from 1 to 64"));
}

TEST(LowRank, ReadsItsSpelling) {
  const auto options = parse_low_rank("lowrank(grouped:s=1,d=3),rank=auto");
  ASSERT_TRUE(options);
  EXPECT_EQ(options->spec(), "lowrank(grouped:s=1,d=3),rank=auto");
  EXPECT_EQ(parse_low_rank(options->spec())->spec(), options->spec());
  EXPECT_EQ(parse_low_rank("lowrank(ye_abbe:s=1,d=3),rank=8,tolerance=0.2")->rank, 8U);
  const auto error = [](const char* spec) {
    const auto parsed = parse_low_rank(spec);
    return parsed ? std::string("parsed") : to_string(parsed.error());
  };
  EXPECT_THAT(error("lowrank(grouped:s=1"), HasSubstr("not closed"));
  EXPECT_THAT(error("lowrank()"), HasSubstr("missing"));
  EXPECT_THAT(error("lowrank"), HasSubstr("around a linear code"));
  EXPECT_THAT(error("lowrank(frc:s=1)rank=2"), HasSubstr("follows the parenthesis"));
  EXPECT_THAT(error("lowrank(frc:s=1),rank=0"), HasSubstr("neither auto nor a number"));
  EXPECT_THAT(error("lowrank(lowrank(frc:s=1))"), HasSubstr("holds a linear one"));
  EXPECT_THAT(error("frc:s=1"), HasSubstr("no low-rank code"));
  EXPECT_THAT(error("lowrank(frc:s=1),ranks=3"), HasSubstr("'ranks' is unknown"));
}

}  // namespace low_rank_test
}  // namespace paceline::coding
