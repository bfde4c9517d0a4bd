#include "paceline/coding/decomposed_word.h"

#include <cmath>

#include <gmock/gmock.h>

#include "paceline/base/random.h"
#include "paceline/coding/registry.h"
#include "tests/fixtures/base/corpus_testing.h"
#include "tests/fuzz/coding/decomposed_word_fuzz_target.h"

namespace paceline::coding {
namespace decomposed_word_test {

using ::testing::ElementsAre;
using ::testing::HasSubstr;

// Adds up outer products, each `decay` times as large as the one before. Every third row is zero.
std::vector<float> matrix_of(const TensorShape& shape, int rank, double scale, double decay = 1) {
  Rng rng(5);
  std::vector<float> matrix(shape.size());
  std::vector<double> input(shape.columns);
  for (int sample = 0; sample < rank; ++sample, scale *= decay) {
    for (double& value : input) value = rng.unit() - 0.5;
    for (std::size_t i = 0; i < shape.rows; ++i) {
      const double factor = i % 3 == 0 ? 0 : scale * (rng.unit() - 0.5);
      for (std::size_t j = 0; j < shape.columns; ++j)
        matrix[i * shape.columns + j] += static_cast<float>(factor * input[j]);
    }
  }
  return matrix;
}

std::vector<float> rebuilt(std::span<const float> word, const TensorShape& shape) {
  std::vector<float> sum(shape.size());
  const std::uint32_t survivor = 0;
  EXPECT_TRUE(decode_decomposed(**make_code("frc:s=1", 2, 1), {&survivor, 1}, {&word, 1},
                                {&shape, 1}, sum));
  return sum;
}

// Returns the size of the word, and expects that the word gives the matrix back.
std::size_t floats_sent(const std::vector<float>& matrix, const TensorShape& shape,
                        std::uint32_t rank) {
  const std::vector<float> word = decompose(matrix, {&shape, 1}, {&rank, 1});
  const std::vector<float> sum = rebuilt(word, shape);
  double error = 0;
  double norm = 0;
  for (std::size_t i = 0; i < sum.size(); ++i) {
    error = std::hypot(error, static_cast<double>(sum[i] - matrix[i]));
    norm = std::hypot(norm, static_cast<double>(matrix[i]));
  }
  EXPECT_LE(error, 4e-7 * norm);
  EXPECT_EQ(sum[0], 0) << "a row of zeros stays zero";
  return word.size();
}

TEST(DecomposedWord, HasTheNumbersOfTheBoundOrElseThePlainMatrix) {
  for (const TensorShape shape : {TensorShape{70, 33}, TensorShape{33, 70}}) {
    const auto bound_and_indices = [](std::size_t rank) { return rank * (103 - rank) + rank + 1; };
    for (const double scale : {1e-28, 1.0, 1e28}) {
      SCOPED_TRACE(scale);
      EXPECT_EQ(floats_sent(matrix_of(shape, 8, scale), shape, 8), bound_and_indices(8));
      EXPECT_EQ(floats_sent(matrix_of(shape, 3, scale), shape, 8), bound_and_indices(3));
      EXPECT_LT(floats_sent(matrix_of(shape, 8, scale, 0.03), shape, 8), bound_and_indices(8));
      EXPECT_EQ(floats_sent(matrix_of(shape, 9, scale, 0.4), shape, 8), 1 + shape.size());
    }
    EXPECT_EQ(floats_sent(matrix_of(shape, 0, 1), shape, 8), 1U);
    EXPECT_EQ(floats_sent(matrix_of(shape, 1, 3e38), shape, 8), 1 + shape.size());
    EXPECT_EQ(floats_sent(matrix_of(shape, 1, 1), shape, UINT32_MAX), 1 + shape.size());
  }
}

TEST(DecomposedWord, StaysAccurateWithLongRows) {
  const TensorShape shape{150, 1000};
  EXPECT_EQ(floats_sent(matrix_of(shape, 32, 1), shape, 32), 32U * (1150 - 32) + 33);
}

TEST(DecomposedWord, IsPlainIfOneRowDoesNotComeBack) {
  const TensorShape shape{130, 33};
  for (const std::size_t row : {3U, 66U, 129U}) {
    std::vector<float> matrix = matrix_of(shape, 8, 1);
    matrix[row * shape.columns] = 0.01F;  // This row was zero, and is too small to be chosen.
    EXPECT_EQ(floats_sent(matrix, shape, 8), 1 + shape.size()) << "row " << row;
  }
}

TEST(DecomposedWord, IsRefusedUnlessItFitsItsTensors) {
  const TensorShape shape{3, 3};
  const std::vector<float> word{2, /*indices*/ 0, 2, /*rows*/ 1, 2, 3, 4, 5, 6, /*weights*/ 10, 1};
  EXPECT_THAT(rebuilt(word, shape), ElementsAre(1, 2, 3, 14, 25, 36, 4, 5, 6));
  const auto why = [&](std::size_t at, float value, std::size_t size = 11) {
    std::vector<float> damaged = word;
    damaged[at] = value;
    damaged.resize(size);
    const Status status = check_decomposed(damaged, {&shape, 1});
    return status ? "" : status.error().what;
  };
  for (const float value : {-2.0F, 0.5F, 3.0F, 1e30F, NAN}) {
    EXPECT_THAT(why(0, value), HasSubstr("impossible rank"));
    EXPECT_THAT(why(2, value), HasSubstr("row that does not exist"));
  }
  EXPECT_THAT(why(2, 0), HasSubstr("twice"));
  EXPECT_THAT(why(9, NAN), HasSubstr("not finite"));
  EXPECT_THAT(why(3, 1e38F), HasSubstr("not finite")) << "ten times this row overflows";
  EXPECT_THAT(why(0, 2, 0), HasSubstr("missing"));
  EXPECT_THAT(why(0, 2, 10), HasSubstr("cut short"));
  EXPECT_THAT(why(0, -1, 9), HasSubstr("cut short"));
  EXPECT_THAT(why(0, 2, 12), HasSubstr("excess values"));
}

TEST(DecomposedWord, SurvivesTheFuzzersCorpus) {
  paceline::fuzzing::replay_and_mutate(PACELINE_CORPUS "/decomposed_word_fuzz", 1000,
                                       fuzzing::fuzz_decomposed_word);
}

}  // namespace decomposed_word_test
}  // namespace paceline::coding
