#include "paceline/coding/codes.h"

#include <algorithm>
#include <cmath>

#include <gmock/gmock.h>

#include "paceline/base/text.h"
#include "paceline/coding/frames.h"
#include "paceline/coding/linear_code.h"
#include "paceline/coding/survivor_sets.h"
#include "tests/fixtures/coding/testing.h"

namespace paceline::coding {
namespace codes_test {

using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::UnorderedElementsAreArray;

Eigen::MatrixXd decode_matrix(GradientCode& code, const std::vector<std::uint32_t>& survivors) {
  const auto decoding = code.decoding_of(survivors);
  EXPECT_TRUE(decoding) << to_string(decoding.error());
  using RowMajor = Eigen::Matrix<double, Eigen::Dynamic, Eigen::Dynamic, Eigen::RowMajor>;
  return Eigen::Map<const RowMajor>((*decoding)->values.data(),
                                    static_cast<Eigen::Index>((*decoding)->rows),
                                    static_cast<Eigen::Index>((*decoding)->columns));
}

Eigen::MatrixXd rows_of(const Eigen::MatrixXd& matrix, const std::vector<std::uint32_t>& rows) {
  Eigen::MatrixXd out(static_cast<Eigen::Index>(rows.size()), matrix.cols());
  for (std::size_t i = 0; i < rows.size(); ++i) {
    out.row(static_cast<Eigen::Index>(i)) = matrix.row(rows[i]);
  }
  return out;
}

struct Case {
  const char* spec;
  std::uint32_t workers;
  double in_double;
  double in_float;
};

void PrintTo(const Case& c, std::ostream* out) { *out << c.spec << " of " << c.workers; }

class EveryCode : public ::testing::TestWithParam<Case> {};

// All sets of n - s survivors where they are few, else all runs of neighbours missing and random
// ones, 1,000 together: the decoded sum is the true one.
TEST_P(EveryCode, DecodesTheSumFromAnyNMinusS) {
  const Case& c = GetParam();
  const auto code = make(c.spec, c.workers);
  const auto gradients = random_gradients(code->shape().partitions, 40, 5);
  const std::size_t limit = c.workers <= 10 ? 1U << 20U : 1000;
  double worst_double = 0;
  double worst_float = 0;
  for (const Missing& missing : missing_sets(c.workers, code->shape().stragglers, limit, Rng(11))) {
    const auto survivors = without(c.workers, missing);
    worst_double = std::max(worst_double, decode_error<double>(*code, survivors, gradients));
    worst_float = std::max(worst_float, decode_error<float>(*code, survivors, gradients));
  }
  RecordProperty("float64", std::to_string(worst_double));
  EXPECT_LE(worst_double, c.in_double);
  EXPECT_LE(worst_float, c.in_float) << "amplification " << code->worst_amplification();
}

// Every payload is 1/m of a gradient; nobody holds more than d partitions.
TEST_P(EveryCode, HasTheLoadThatItNames) {
  const auto code = make(GetParam().spec, GetParam().workers);
  const CodeShape& shape = code->shape();
  std::vector<std::uint32_t> holders(shape.partitions);
  std::uint32_t max_load = 0;
  for (std::uint32_t w = 0; w < shape.workers; ++w) {
    max_load = std::max(max_load, static_cast<std::uint32_t>(code->partitions_of(w).size()));
    for (const std::uint32_t p : code->partitions_of(w)) ++holders[p];
  }
  EXPECT_EQ(max_load, shape.load);
  EXPECT_GE(std::ranges::min(holders), shape.stragglers + shape.components);
}

TEST_P(EveryCode, ItsSpellingMakesTheSameAgain) {
  const auto code = make(GetParam().spec, GetParam().workers);
  const auto again = make(code->spec(), GetParam().workers);
  EXPECT_EQ(again->spec(), code->spec());
  EXPECT_EQ(encode_matrix(*again), encode_matrix(*code));
}

INSTANTIATE_TEST_SUITE_P(
    Grouped, EveryCode,
    ::testing::Values(
        Case{"frc:s=1", 6, 1e-12, 1e-6}, Case{"frc:s=2", 9, 1e-12, 1e-6},
        Case{"frc:s=3", 100, 1e-12, 1e-6}, Case{"grouped:s=1", 5, 1e-12, 1e-6},
        Case{"grouped:s=1,d=3", 7, 1e-12, 1e-6}, Case{"grouped:s=2,d=4", 10, 1e-12, 1e-6},
        Case{"grouped:s=0,d=3", 6, 1e-12, 1e-6}, Case{"grouped:s=2,d=5", 13, 1e-12, 1e-6},
        Case{"grouped:s=2,d=5", 40, 1e-12, 1e-6}, Case{"grouped:s=3,d=8", 60, 1e-12, 1e-6},
        Case{"grouped:s=1,d=2", 100, 1e-12, 1e-6}, Case{"grouped:s=3,d=5", 99, 1e-12, 1e-6},
        Case{"grouped:s=3,d=6", 100, 1e-12, 1e-6}, Case{"grouped:s=3,d=10", 10, 1e-12, 1e-6},
        Case{"grouped:s=3,d=12", 100, 1e-12, 1e-6}, Case{"grouped:s=2,d=25", 100, 1e-12, 1e-6},
        Case{"grouped:s=3,d=13", 13, 1e-12, 1e-6}, Case{"grouped:s=1,d=9", 17, 1e-12, 1e-6}));

INSTANTIATE_TEST_SUITE_P(
    Linear, EveryCode,
    ::testing::Values(
        Case{"crc:s=1", 3, 1e-9, 1e-3}, Case{"crc:s=2", 7, 1e-9, 1e-3},
        Case{"crc:s=3", 10, 1e-9, 1e-3}, Case{"crc:s=3", 20, 1e-9, 1e-3},
        Case{"cyclic_mds:s=1", 6, 1e-9, 1e-3}, Case{"cyclic_mds:s=2", 9, 1e-9, 1e-3},
        Case{"cyclic_mds:s=0", 5, 1e-9, 1e-3}, Case{"cyclic_mds:s=3", 20, 1e-9, 1e-3},
        Case{"cyclic_mds:s=2", 99, 1e-9, 1e-3}, Case{"cyclic_mds:s=3", 100, 1e-9, 1e-3},
        Case{"ye_abbe:s=1,d=3", 6, 1e-9, 1e-3}, Case{"ye_abbe:s=1", 5, 1e-9, 1e-3},
        Case{"ye_abbe:s=2,d=4", 10, 1e-9, 1e-3}, Case{"ye_abbe:s=1,d=6", 6, 1e-9, 1e-3},
        Case{"ye_abbe:s=2,d=5", 20, 1e-9, 1e-3}, Case{"ye_abbe:s=1,d=5", 40, 1e-9, 1e-3},
        Case{"ye_abbe:s=2,d=5", 40, 1e-9, 1e-3}, Case{"ye_abbe:s=3,d=6", 40, 1e-9, 1e-3},
        Case{"ye_abbe:s=3,d=5", 100, 1e-9, 1e-3}, Case{"ye_abbe:s=3,d=10", 40, 1e-9, 1e-3},
        Case{"heterogeneous:s=1,speeds=1/1/2/4", 4, 1e-9, 1e-3},
        Case{"heterogeneous:s=2,d=4,k=9,speeds=1/2/3/4/5/6/7", 7, 1e-9, 1e-3},
        Case{"heterogeneous:s=1,d=2,k=4,speeds=1/1/1/1", 4, 1e-9, 1e-3}));

// A set that cannot be decoded is refused and one that can is decoded, whatever its size.
TEST(Codes, DecodeWhateverTheRankSaysCanBeDecoded) {
  for (const auto& [spec, workers] : {std::pair{"grouped:s=1,d=3", 7U},
                                      {"grouped:s=1", 5U},
                                      {"grouped:s=0,d=2", 4U},
                                      {"crc:s=1", 5U},
                                      {"crc:s=2", 6U},
                                      {"cyclic_mds:s=1", 6U},
                                      {"cyclic_mds:s=2", 7U},
                                      {"ye_abbe:s=1,d=3", 6U},
                                      {"ye_abbe:s=1", 4U},
                                      {"ye_abbe:s=1,d=4", 4U},
                                      {"heterogeneous:s=1,d=2,k=4,speeds=1/1/1/1", 4U},
                                      {"heterogeneous:s=1,k=6,speeds=1/2/2/3/4", 5U}}) {
    const auto code = make(spec, workers);
    const auto gradients = random_gradients(code->shape().partitions, 37, 5);
    const Eigen::MatrixXd encode = encode_matrix(*code);
    for (std::uint32_t size = 0; size <= workers; ++size) {
      for (const auto& survivors : subsets(workers, size)) {
        const bool can = code->can_decode(survivors);
        ASSERT_EQ(can, can_decode_by_rank(*code, survivors)) << spec << " size " << size;
        ASSERT_EQ(can, code->decoding_of(survivors).has_value());
        if (!can) continue;
        EXPECT_LE((decode_matrix(*code, survivors) * rows_of(encode, survivors) -
                   sum_matrix(code->shape()))
                      .cwiseAbs()
                      .maxCoeff(),
                  1e-9)
            << spec;
        EXPECT_LE(decode_error<double>(*code, survivors, gradients), 1e-9) << spec;
      }
    }
  }
}

// Of least norm, as a plain least squares over all survivors finds it.
TEST(Codes, TheSolutionThroughRelationsIsThatOfLeastSquares) {
  for (const auto& [spec, workers] : {std::pair{"crc:s=2", 7U},
                                      {"ye_abbe:s=2,d=4", 9U},
                                      {"cyclic_mds:s=2", 9U},
                                      {"heterogeneous:s=1,speeds=1/1/2/4", 4U}}) {
    const auto code = make(spec, workers);
    const Eigen::MatrixXd encode = encode_matrix(*code);
    for (std::uint32_t missing = 0; missing <= code->shape().stragglers; ++missing) {
      for (const auto& survivors : subsets(workers, workers - missing)) {
        const Eigen::MatrixXd plain = rows_of(encode, survivors)
                                          .transpose()
                                          .completeOrthogonalDecomposition()
                                          .solve(sum_matrix(code->shape()).transpose())
                                          .transpose();
        const Eigen::MatrixXd ours = decode_matrix(*code, survivors);
        EXPECT_LE((ours - plain).norm(), 1e-8 * plain.norm()) << spec;
      }
    }
  }
}

// With more than s missing too: as much as the worst s of d places missing, and no more.
TEST(Grouped, DecodesEverySetThatItCanAsWell) {
  for (const auto& [spec, workers] :
       {std::pair{"grouped:s=3,d=7", 13U}, {"grouped:s=1,d=6", 11U}, {"grouped:s=3,d=12", 14U}}) {
    const auto code = make(spec, workers);
    const auto gradients = random_gradients(code->shape().partitions, 40, 5);
    for (std::uint32_t size = code->shape().components; size <= workers; ++size) {
      for (const auto& survivors : subsets(workers, size)) {
        if (!code->can_decode(survivors)) continue;
        ASSERT_LE(decode_error<float>(*code, survivors, gradients), 1e-6) << spec;
      }
    }
  }
  const auto refused = make_code("grouped:s=3,d=20", 20, 1);
  ASSERT_FALSE(refused);
  EXPECT_THAT(refused.error().what, HasSubstr(" times (at most 30)"));
}

TEST(Codes, KnowTheirWorstAmplification) {
  for (const auto& [spec, workers] : {std::pair{"ye_abbe:s=2,d=5", 12U},
                                      {"ye_abbe:s=3,d=4", 9U},
                                      {"crc:s=2", 8U},
                                      {"cyclic_mds:s=3", 10U}}) {
    const auto code = make(spec, workers);
    const Eigen::MatrixXd encode = encode_matrix(*code);
    double worst = 0;
    for (const auto& survivors : subsets(workers, workers - code->shape().stragglers)) {
      const Eigen::VectorXd norms = rows_of(encode, survivors).rowwise().norm();
      const Eigen::MatrixXd weighed = decode_matrix(*code, survivors) * norms.asDiagonal();
      worst = std::max(worst, weighed.rowwise().norm().maxCoeff());
    }
    worst /= std::sqrt(code->shape().partitions);
    EXPECT_NEAR(code->worst_amplification(), worst, 1e-6 * worst) << spec;
  }
}

// A group's part of a decoding decodes that group's sum alone.
TEST(Codes, OfGroupsDecodeEachGroup) {
  for (const auto& [spec, workers] :
       {std::pair{"grouped:s=1,d=3", 7U}, {"frc:s=1", 6U}, {"grouped:s=2,d=3", 8U}}) {
    const auto code = make(spec, workers);
    const CodeShape& shape = code->shape();
    const Eigen::MatrixXd encode = encode_matrix(*code);
    ASSERT_FALSE(code->groups().empty());
    for (const auto& survivors : subsets(workers, workers - shape.stragglers)) {
      const Eigen::MatrixXd decode = decode_matrix(*code, survivors);
      for (const auto& group : code->groups()) {
        Eigen::MatrixXd of_group = decode;
        for (Eigen::Index i = 0; i < decode.cols(); ++i) {
          const std::uint32_t worker = survivors[static_cast<std::size_t>(i)];
          if (std::ranges::find(group, worker) == group.end()) of_group.col(i).setZero();
        }
        Eigen::MatrixXd expected = Eigen::MatrixXd::Zero(decode.rows(), encode.cols());
        for (const std::uint32_t p : code->partitions_of(group.front())) {
          expected.middleCols(p * shape.components, shape.components).setIdentity();
        }
        EXPECT_LE((of_group * rows_of(encode, survivors) - expected).cwiseAbs().maxCoeff(), 1e-12);
      }
    }
  }
}

// ---- published coefficients ----

TEST(CRC, OfThreeIsAsPublished) {
  Eigen::MatrixXd matrix(3, 3);
  matrix << 0.5, 1, 0, 0, 1, -1, 0.5, 0, 1;
  const auto code = code_of(matrix, 1, 1);
  EXPECT_TRUE(decode_matrix(*code, {0, 1}).isApprox(Eigen::RowVector2d(2, -1)));
  EXPECT_TRUE(decode_matrix(*code, {0, 2}).isApprox(Eigen::RowVector2d(1, 1)));
  EXPECT_TRUE(decode_matrix(*code, {1, 2}).isApprox(Eigen::RowVector2d(1, 2)));
}

TEST(CRC, OfFiveIsAsPublished) {
  Eigen::MatrixXd kernel_of(2, 5);
  kernel_of << 1, 2, -1, 1, -3, 2, -1, 1, 3, -5;
  Eigen::MatrixXd expected(5, 5);
  expected << 1, -3, -5, 0, 0, 0, 1, 1.75, -0.25, 0, 0, 0, 1, -2, -1, -4, 0, 0, 1, -1, 2.6, 0.2, 0,
      0, 1;
  const Eigen::MatrixXd matrix = crc_matrix(kernel_of);
  EXPECT_TRUE(matrix.isApprox(expected, 1e-12)) << matrix;
  const auto code = code_of(matrix, 2, 1);
  const std::vector<std::pair<std::vector<std::uint32_t>, Eigen::RowVector3d>> published = {
      {{2, 3, 4}, {1, 3, 5}},         {{0, 3, 4}, {-0.2, 1, 2}},
      {{0, 2, 4}, {-0.3, -0.5, 0.5}}, {{0, 2, 3}, {-1 / 3.0, -2 / 3.0, -1 / 3.0}},
      {{0, 1, 4}, {-1.6, -4, 1}},     {{0, 1, 3}, {-3, -8, -1}},
      {{0, 1, 2}, {1, 4, -1}},        {{1, 2, 3}, {1, -0.75, -0.25}}};
  for (const auto& [survivors, weights] : published) {
    EXPECT_TRUE(decode_matrix(*code, survivors).isApprox(weights, 1e-9))
        << decode_matrix(*code, survivors);
  }
}

TEST(YeAbbe, OfFourIsAsPublished) {
  // Nodes 0..3; worker j lacks partition j: its weights are (x_j - x_i, x_j^2 - x_i^2).
  Eigen::MatrixXd encode(4, 8);
  for (int j = 0; j < 4; ++j) {
    for (int i = 0; i < 4; ++i) {
      encode(j, 2 * i) = j - i;
      encode(j, 2 * i + 1) = j * j - i * i;
    }
  }
  const auto code = code_of(encode, 1, 2);
  const std::vector<std::vector<double>> gradients = {{1, 2}, {3, -1}, {0, 5}, {2, 2}};
  std::vector<double> sent;
  for (std::uint32_t w = 0; w < 4; ++w) {
    std::vector<std::span<const double>> held;
    for (const std::uint32_t p : code->partitions_of(w)) held.emplace_back(gradients[p]);
    double payload = 0;
    paceline::coding::encode<double>(*code, w, held, std::span(&payload, 1));
    sent.push_back(payload);
  }
  EXPECT_THAT(sent, ElementsAre(-46, -32, -2, 44));
  Eigen::MatrixXd published(8, 3);                              // two rows each: without 0, 1, 2, 3
  published << -5 / 2.0, 4, -3 / 2.0, 1 / 2.0, -1, 1 / 2.0,     //
      -5 / 6.0, 3 / 2.0, -2 / 3.0, 1 / 6.0, -1 / 2.0, 1 / 3.0,  //
      -4 / 3.0, 3 / 2.0, -1 / 6.0, 1 / 3.0, -1 / 2.0, 1 / 6.0,  //
      -3 / 2.0, 2, -1 / 2.0, 1 / 2.0, -1, 1 / 2.0;
  for (std::uint32_t missing = 0; missing < 4; ++missing) {
    const auto survivors = without(4, Missing{missing});
    const Eigen::MatrixXd weights = decode_matrix(*code, survivors);
    EXPECT_TRUE(weights.isApprox(published.middleRows(2 * missing, 2), 1e-9)) << weights;
    EXPECT_LE(decode_error<double>(*code, survivors, gradients), 1e-12);
  }
}

TEST(CyclicMDS, RefusesEvenAndNamesTheNeighbours) {
  const auto made = make_code("cyclic_mds:s=1", 7, 1);
  ASSERT_FALSE(made);
  EXPECT_EQ(made.error().code, Code::InvalidArgument);
  EXPECT_THAT(to_string(made.error()), HasSubstr("complex"));
  EXPECT_THAT(made.error().fix, HasSubstr("6 or 8 workers, s=0 or s=2"));
  for (const auto& [spec, workers] : {std::pair{"cyclic_mds:s=1", 6U},
                                      {"cyclic_mds:s=1", 8U},
                                      {"cyclic_mds:s=0", 7U},
                                      {"cyclic_mds:s=2", 7U}}) {
    EXPECT_TRUE(make_code(spec, workers, 1)) << spec;
  }
}

// s=4 of 99 workers, whose n - s is odd, is ill-conditioned.
TEST(CyclicMDS, NamesOnlyNeighboursThatCanBeMade) {
  for (const std::uint32_t workers : {2U, 3U, 4U, 7U, 12U, 33U, 71U, 99U}) {
    for (std::uint32_t s = workers % 2; s < std::min(workers, 5U); s += 2) {
      const auto made = make_code(cat("cyclic_mds:s=", s), workers, 1);
      ASSERT_FALSE(made);
      const std::string& fix = made.error().fix;
      const auto names = [&](const std::string& words) {
        return fix.find(cat(" ", words)) != std::string::npos;
      };
      for (const std::uint32_t other : {s - 1, s + 1}) {
        const bool can = other < workers && make_code(cat("cyclic_mds:s=", other), workers, 1);
        EXPECT_EQ(names(cat("s=", other)), can) << workers << ": " << fix;
      }
      for (const std::uint32_t other : {workers - 1, workers + 1}) {
        const bool can = make_code(cat("cyclic_mds:s=", s), other, 1).has_value();
        EXPECT_EQ(names(cat(other)), can) << fix;
      }
      EXPECT_THAT(fix, HasSubstr(cat("'grouped:s=", s, "'")));
    }
  }
}

// ---- refusals ----

TEST(Codes, OutOfTheirRangeAreRefusedWithTheirCondition) {
  for (const auto& [spec, workers] : {std::pair{"crc:s=8", 60U},
                                      {"ye_abbe:s=16,d=18", 120U},
                                      {"cyclic_mds:s=10", 101U},
                                      {"cyclic_mds:s=6", 101U}}) {
    const auto made = make_code(spec, workers, 1);
    ASSERT_FALSE(made) << spec;
    EXPECT_THAT(made.error().what, HasSubstr("ill-conditioned"));
    EXPECT_THAT(made.error().what, HasSubstr("(at most 4000"));
    EXPECT_THAT(made.error().fix, HasSubstr("grouped:s="));
  }
}

// What grouped sums and those of cyclic codes are off by: neither hangs on the draw.
TEST(Codes, AreMadeWhateverTheSeed) {
  for (const char* spec : {"ye_abbe:s=1,d=5", "ye_abbe:s=2,d=7", "ye_abbe:s=3,d=6",
                           "ye_abbe:s=3,d=10", "ye_abbe:s=3,d=12"}) {
    for (const std::uint32_t workers : {12U, 17U, 24U, 30U, 36U, 40U}) {
      for (std::uint64_t seed = 1; seed <= 5; ++seed) {
        const auto made = make_code(spec, workers, seed);
        ASSERT_TRUE(made) << to_string(made.error());
        EXPECT_LE((*made)->worst_amplification(), 400) << spec << " of " << workers;
      }
    }
  }
}

TEST(Codes, OfTooMuchWorkAreRefusedAtOnce) {
  for (const auto& [spec, workers] : {std::pair{"ye_abbe:s=3,d=200", 400U},
                                      {"ye_abbe:s=999,d=1000", 1024U},
                                      {"crc:s=1", 1024U},
                                      {"cyclic_mds:s=500", 1001U},
                                      {"grouped:s=3,d=1024", 1024U}}) {
    const auto made = make_code(spec, workers, 1);
    ASSERT_FALSE(made) << spec;
    EXPECT_THAT(made.error().what, HasSubstr("(at most 1000"));
    EXPECT_THAT(made.error().fix, HasSubstr("a smaller "));
  }
}

TEST(Codes, SayWhichNumbersMakeNone) {
  const auto error = [](const char* spec, std::uint32_t workers) {
    auto made = make_code(spec, workers, 1);
    return made ? std::string("made") : to_string(made.error());
  };
  EXPECT_THAT(error("ye_abbe:s=2,d=2", 6), HasSubstr("use d=3 or more, or s=1 or less"));
  EXPECT_THAT(error("grouped:s=1,d=7", 6), HasSubstr("use d=6 or less"));
  EXPECT_THAT(error("crc:s=6", 6), HasSubstr("use s below 6"));
  EXPECT_THAT(error("grouped", 6), HasSubstr("needs s"));
  EXPECT_THAT(error("heterogeneous:s=1", 4), HasSubstr("speeds=1/1/2/4"));
  EXPECT_THAT(error("heterogeneous:s=1,speeds=1/2", 4), HasSubstr("are not 4 numbers from"));
  for (const char* speeds : {"1/2/0/4", "1/2/-1/4", "1/2/inf/4", "1e-310/1e-310/1e-310/1e-310"}) {
    EXPECT_THAT(error(cat("heterogeneous:s=1,speeds=", speeds).c_str(), 4),
                HasSubstr("from 0.000001 to 1000000"));
  }
  EXPECT_THAT(error("approximate:s=6", 6), HasSubstr("leaves nobody"));
  EXPECT_THAT(error("frc:s=5", 4), HasSubstr("use s below 4"));
  EXPECT_THAT(error("frc:s=2", 1024), HasSubstr("take 1023 workers, or"));
  EXPECT_THAT(error("approximate:s=1,placement=x", 6), HasSubstr("known: groups, cyclic"));
}

// ---- what is special to some ----

TEST(Heterogeneous, GivesInProportionToSpeed) {
  EXPECT_THAT(proportional({1, 1, 2, 4}, 16, 8), ElementsAre(2, 2, 4, 8));
  EXPECT_THAT(proportional({1, 1, 100}, 9, 4), ElementsAre(3, 2, 4));
  const auto code = make("heterogeneous:s=1,k=12,speeds=1/2/3/4/5", 5);
  std::vector<std::uint32_t> holders(12);
  std::vector<std::size_t> loads;
  for (std::uint32_t w = 0; w < 5; ++w) {
    loads.push_back(code->partitions_of(w).size());
    for (const std::uint32_t p : code->partitions_of(w)) ++holders[p];
  }
  EXPECT_THAT(loads, ElementsAre(1, 3, 5, 7, 8));
  EXPECT_THAT(holders, ::testing::Each(2U));
  EXPECT_TRUE(make("heterogeneous:s=1,speeds=1/10/10/10", 4)->partitions_of(0).empty());
  EXPECT_TRUE(make("heterogeneous:s=1,speeds=1e-6/1e6/1e6/1e6", 4)->partitions_of(0).empty());
}

// A harmonic at two workers is 1 and nearly 0: what it encodes with would be 1e16.
TEST(Codes, NoWeightIsOutOfAllMeasure) {
  for (const auto& [spec, workers] :
       {std::pair{"ye_abbe:s=0,d=1", 2U}, {"ye_abbe:s=0,d=2", 4U}, {"ye_abbe:s=1,d=3", 4U}}) {
    EXPECT_LE(encode_matrix(*make(spec, workers)).cwiseAbs().maxCoeff(), 1e3) << spec;
  }
}

TEST(Approximate, ScalesALostGroupOut) {
  const auto code = make("approximate:s=2,d=2", 6);
  EXPECT_TRUE(code->is_approximate());
  EXPECT_EQ(decode_matrix(*code, {0, 2, 3, 5}), Eigen::RowVector4d(1, 1, 0, 1));
  EXPECT_EQ(decode_matrix(*code, {2, 3, 4, 5}), Eigen::RowVector4d(1.5, 0, 1.5, 0));
  EXPECT_EQ(decode_matrix(*code, {0, 2, 4}), Eigen::RowVector3d(1, 1, 1));
  EXPECT_FALSE(code->can_decode(std::vector<std::uint32_t>{0, 1, 4}));
}

// From n - s an estimate; from fewer the sum, where it is in what they sent.
TEST(Approximate, DecodesWhateverGivesTheSum) {
  for (const auto& [spec, workers] : {std::pair{"approximate:s=2,d=2", 6U},
                                      {"approximate:s=1,d=3", 7U},
                                      {"approximate:s=0,d=1", 4U},
                                      {"approximate:s=1,d=2,placement=cyclic", 6U},
                                      {"approximate:s=2,d=6,placement=cyclic", 9U},
                                      {"approximate:s=1,d=3,placement=cyclic", 7U},
                                      {"approximate:s=1,d=5,placement=cyclic", 5U}}) {
    const auto code = make(spec, workers);
    const auto gradients = random_gradients(code->shape().partitions, 37, 5);
    for (std::uint32_t size = 0; size <= workers; ++size) {
      for (const auto& survivors : subsets(workers, size)) {
        const bool is_exact = can_decode_by_rank(*code, survivors);
        const bool can = is_exact || size + code->shape().stragglers >= workers;
        ASSERT_EQ(code->can_decode(survivors), can) << spec << " size " << size;
        if (is_exact) {
          EXPECT_LE(decode_error<double>(*code, survivors, gradients), 1e-12) << spec;
        }
      }
    }
  }
}

TEST(Approximate, OfCyclicPlacementIsTheNearest) {
  const auto code = make("approximate:s=3,d=3,placement=cyclic", 8);
  const Eigen::MatrixXd encode = encode_matrix(*code);
  Rng rng(3);
  for (const auto& survivors : subsets(8, 5)) {
    const Eigen::MatrixXd rows = rows_of(encode, survivors);
    const Eigen::MatrixXd ours = decode_matrix(*code, survivors);
    const double distance = (ours * rows - sum_matrix(code->shape())).norm();
    for (int i = 0; i < 20; ++i) {
      const Eigen::MatrixXd other = ours + 1e-3 * gaussian(1, 5, rng);
      EXPECT_LE(distance, (other * rows - sum_matrix(code->shape())).norm() + 1e-12);
    }
  }
}

TEST(SurvivorSets, AreAllOfThemOrRunsAndRandomOnes) {
  EXPECT_EQ(count_sets(10, 3, 1000), 120U);
  EXPECT_EQ(count_sets(100, 50, 1000), 1000U);
  const auto all = missing_sets(6, 2, 15, Rng(1));
  EXPECT_THAT(all, UnorderedElementsAreArray(subsets(6, 2)));
  EXPECT_THAT(missing_sets(4, 0, 10, Rng(1)), ElementsAre(Missing{}));
  const auto some = missing_sets(20, 3, 100, Rng(1));
  EXPECT_EQ(some.size(), 100U);
  EXPECT_EQ(some[19], (Missing{0, 1, 19}));
  EXPECT_EQ(some[20], (Missing{2, 4, 6}));
  EXPECT_EQ(some[27], (Missing{7, 9, 18}));  // in strides of 9; there is none of 3 in strides of 10
  for (const Missing& set : some) {
    EXPECT_EQ(std::ranges::adjacent_find(set, std::greater_equal<>{}), set.end());
  }
  EXPECT_THAT(without(4, Missing{1, 2}), ElementsAre(0, 3));
}

}  // namespace codes_test
}  // namespace paceline::coding
