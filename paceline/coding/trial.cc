#include "paceline/coding/trial.h"

#include <algorithm>
#include <cmath>
#include <numeric>

#include "paceline/coding/decomposed_word.h"
#include "paceline/coding/encode.h"
#include "paceline/coding/frames.h"
#include "paceline/coding/layered.h"
#include "paceline/coding/low_rank_options.h"
#include "paceline/coding/survivor_sets.h"

namespace paceline::coding {
namespace {

Trial begin(const GradientCode& code, std::size_t limit, std::uint64_t seed) {
  const CodeShape& shape = code.shape();
  // Least squares are slow with many workers, so we try fewer sets.
  constexpr double kMaxWork = 2e10;
  if (code.is_approximate()) {
    limit = std::min(limit, static_cast<std::size_t>(kMaxWork / std::pow(shape.workers, 3)) + 4);
  }
  Trial trial;
  for (const Missing& missing :
       missing_sets(shape.workers, shape.stragglers, limit, Rng(seed).stream("trial"))) {
    trial.survivor_sets.push_back(without(shape.workers, missing));
  }
  trial.exhaustive = count_sets(shape.workers, shape.stragglers, limit + 1) <= limit;
  return trial;
}

template <typename To, typename From>
std::vector<std::vector<To>> as(const std::vector<std::vector<From>>& vectors) {
  std::vector<std::vector<To>> out;
  for (const auto& vector : vectors) out.emplace_back(vector.begin(), vector.end());
  return out;
}

template <typename T>
std::vector<std::span<const T>> spans_of(const std::vector<std::vector<T>>& vectors,
                                         std::span<const std::uint32_t> which) {
  std::vector<std::span<const T>> views;
  for (const std::uint32_t i : which) views.emplace_back(vectors[i]);
  return views;
}

// Returns |sum - the sum of the vectors| / |the sum of the vectors|.
template <typename T>
double error_of(const std::vector<T>& sum, const std::vector<std::vector<T>>& vectors) {
  double wrong = 0;
  double right = 0;
  for (std::size_t i = 0; i < sum.size(); ++i) {
    double exact = 0;
    for (const auto& vector : vectors) exact += static_cast<double>(vector[i]);
    wrong += std::pow(static_cast<double>(sum[i]) - exact, 2);
    right += exact * exact;
  }
  return std::sqrt(wrong / right);
}

template <typename T>
double worst_error(GradientCode& code, Trial& trial) {
  const std::vector<std::vector<T>> vectors = as<T>(trial.gradients);
  std::vector<std::vector<T>> payloads;
  for (std::uint32_t w = 0; w < code.shape().workers; ++w) {
    payloads.emplace_back(component_length(vectors[0].size(), code.shape().components));
    encode<T>(code, w, spans_of(vectors, code.partitions_of(w)), payloads.back());
  }
  std::vector<T> sum(vectors[0].size());
  double worst = 0;
  for (const auto& survivors : trial.survivor_sets) {
    const auto decoding = code.decoding_of(survivors);
    if (!decoding) return INFINITY;
    decode<T>(**decoding, spans_of(payloads, survivors), sum);
    worst = std::max(worst, error_of(sum, vectors));
  }
  trial.payloads = as<double>(payloads);
  return worst;
}

double worst_sketch_error(GradientCode& code, LayeredWord word, Trial& trial) {
  const CodeShape& shape = code.shape();
  const std::vector<std::vector<float>> gradients = as<float>(trial.gradients);
  std::vector<std::vector<float>> payloads;
  for (std::uint32_t w = 0; w < shape.workers; ++w) {
    payloads.emplace_back(word.floats(shape.components));
    word.encode(code.encoding_of(w), shape.components, spans_of(gradients, code.partitions_of(w)),
                payloads.back());
  }
  std::vector<float> sum(gradients[0].size());
  double worst = 0;
  for (const auto& survivors : trial.survivor_sets) {
    const auto failed = word.decode(code, survivors, spans_of(payloads, survivors), sum);
    worst = std::max(worst, failed && failed->empty() ? error_of(sum, gradients) : HUGE_VAL);
  }
  trial.payloads = as<double>(payloads);
  return worst;
}

// A layer that was sent uncompressed counts as a failure.
double worst_decomposition_error(GradientCode& code, const TensorShape& layer, std::uint32_t rank,
                                 Trial& trial) {
  const std::vector<std::vector<float>> gradients = as<float>(trial.gradients);
  std::vector<float> sum(layer.size());
  std::vector<std::vector<float>> payloads;
  for (std::uint32_t w = 0; w < code.shape().workers; ++w) {
    encode<float>(code, w, spans_of(gradients, code.partitions_of(w)), sum);
    payloads.push_back(decompose(sum, {&layer, 1}, {&rank, 1}));
  }
  double worst = 0;
  for (const auto& survivors : trial.survivor_sets) {
    const auto plain =
        decode_decomposed(code, survivors, spans_of(payloads, survivors), {&layer, 1}, sum);
    worst = std::max(worst, plain && plain->empty() ? error_of(sum, gradients) : HUGE_VAL);
  }
  trial.payloads = as<double>(payloads);
  return worst;
}

void note_amplification(GradientCode& code, Trial& trial) {
  std::vector<double> squares;  // |encoding|^2 of each worker
  for (std::uint32_t w = 0; w < code.shape().workers; ++w) {
    const auto weights = code.encoding_of(w);
    squares.push_back(std::inner_product(weights.begin(), weights.end(), weights.begin(), 0.0));
  }
  double worst = 0;
  for (const auto& survivors : trial.survivor_sets) {
    const auto decoding = code.decoding_of(survivors);
    if (!decoding) continue;
    for (std::size_t c = 0; c < (*decoding)->rows; ++c) {
      double sum = 0;
      for (std::size_t i = 0; i < survivors.size(); ++i) {
        sum += std::pow((*decoding)->at(c, i), 2) * squares[survivors[i]];
      }
      worst = std::max(worst, sum);
    }
  }
  trial.amplification = std::sqrt(worst / code.shape().partitions);
}

}  // namespace

Trial try_code(GradientCode& code, std::size_t size, std::size_t limit, std::uint64_t seed) {
  Trial trial = begin(code, limit, seed);
  Rng rng = Rng(seed).stream("gradients");
  trial.gradients.assign(code.shape().partitions, std::vector<double>(size));
  for (auto& gradient : trial.gradients) {
    for (double& value : gradient) value = 2 * rng.unit() - 1;
  }
  trial.error_float = worst_error<float>(code, trial);
  trial.error_double = worst_error<double>(code, trial);
  note_amplification(code, trial);
  return trial;
}

LowRankForm form_of_trial(const GradientCode& code, const LowRankOptions& options) {
  return options.sketch == SketchKind::Square ? LowRankForm::Sketch : form_under(code);
}

std::optional<Trial> try_low_rank(GradientCode& code, const TensorShape& layer,
                                  const LowRankOptions& options, std::size_t limit,
                                  std::uint64_t seed) {
  const std::uint32_t rank = options.rank.value();
  constexpr double kMaxNumbers = 1U << 25U;  // of all partitions
  constexpr double kMaxWork = 2e9;           // multiplications, of all sets
  const CodeShape& shape = code.shape();
  const double numbers = static_cast<double>(layer.size());
  if (numbers * shape.partitions > kMaxNumbers) return std::nullopt;
  const double each = numbers * (rank + 8.0) + numbers * shape.partitions;
  Trial trial = begin(code, std::min(limit, static_cast<std::size_t>(kMaxWork / each) + 4), seed);

  using RowMajor = Eigen::Matrix<double, Eigen::Dynamic, Eigen::Dynamic, Eigen::RowMajor>;
  Rng rng = Rng(seed).stream("gradients");
  const auto rows = static_cast<Eigen::Index>(layer.rows);
  const auto columns = static_cast<Eigen::Index>(layer.columns);
  const Eigen::MatrixXd left = gaussian(rows, rank, rng);
  for (std::uint32_t p = 0; p < shape.partitions; ++p) {
    const RowMajor gradient = left * gaussian(rank, columns, rng);
    trial.gradients.emplace_back(gradient.data(), gradient.data() + gradient.size());
  }
  const double worst =
      form_of_trial(code, options) == LowRankForm::Sketch
          ? worst_sketch_error(code, LayeredWord({&layer, 1}, {&rank, 1}, options.sketch, seed),
                               trial)
          : worst_decomposition_error(code, layer, rank, trial);
  if (std::isfinite(worst)) trial.error_float = worst;
  note_amplification(code, trial);
  return trial;
}

}  // namespace paceline::coding
