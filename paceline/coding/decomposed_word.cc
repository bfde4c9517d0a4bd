#include "paceline/coding/decomposed_word.h"

#include <algorithm>
#include <cmath>
#include <functional>
#include <limits>
#include <set>

#include "paceline/base/finite.h"
#include "paceline/base/text.h"
#include "paceline/coding/interpolative.h"
#include "paceline/coding/products.h"
#include "paceline/coding/sketch.h"

namespace paceline::coding {
namespace {

constexpr float kPlainMark = -1;

// One tensor's part of a valid word.
struct WordPart {
  bool is_plain = false;
  std::span<const float> indices = {};
  std::span<const float> rows = {};  // All rows of a plain tensor.
  std::span<const float> weights = {};
};

bool is_index_below(float value, std::uint64_t end) {
  return value >= 0 && static_cast<double>(value) < static_cast<double>(end) &&
         value == std::floor(value);
}

std::span<const float> take_front(std::span<const float>& values, std::size_t count) {
  const std::span<const float> front = values.first(count);
  values = values.subspan(count);
  return front;
}

// Removes the first part from `word`.
Result<WordPart> read_part(std::span<const float>& word, const TensorShape& shape) {
  if (word.empty()) return invalid("is missing");
  const float mark = take_front(word, 1).front();
  if (mark == kPlainMark) {
    if (word.size() < shape.size()) return invalid("is cut short");
    const WordPart part{.is_plain = true, .rows = take_front(word, shape.size())};
    if (!is_finite(part.rows)) return invalid("is not finite");
    return part;
  }
  const auto [p, q] = shape;
  if (!is_index_below(mark, std::min(p, q))) return invalid("has an impossible rank");
  const auto rank = static_cast<std::size_t>(mark);
  if (word.size() < rank + rank * (p + q - rank)) return invalid("is cut short");
  const WordPart part{.indices = take_front(word, rank),
                      .rows = take_front(word, rank * q),
                      .weights = take_front(word, (p - rank) * rank)};
  float previous = -1;
  for (const float index : part.indices) {
    if (!is_index_below(index, p)) return invalid("names a row that does not exist");
    if (index <= previous) return invalid("names its rows twice or out of order");
    previous = index;
  }
  // No rebuilt number exceeds the product of the two norms.
  constexpr double kLargest = double{std::numeric_limits<float>::max()} / 2;
  if (!(norm_in_double(part.rows) * norm_in_double(part.weights) <= kLargest))
    return invalid("is not finite");
  return part;
}

Result<std::vector<WordPart>> read_word(std::span<const float> word,
                                        std::span<const TensorShape> tensors) {
  std::vector<WordPart> parts;
  for (const TensorShape& shape : tensors) {
    const auto part = read_part(word, shape);
    if (!part) {
      return invalid(cat("tensor ", parts.size(), " of the code word ", part.error().what));
    }
    parts.push_back(*part);
  }
  if (word.empty()) return parts;
  return invalid(cat("the code word has ", word.size(), " excess values"));
}

// Returns the weights [rows, rank] of all rows. A chosen row gets the weight 1 for itself, so that
// one product makes the whole matrix.
std::vector<float> weights_of_all(const WordPart& part, std::size_t rows) {
  const std::size_t rank = part.indices.size();
  std::vector<float> weights(rows * rank);
  std::size_t chosen = 0;
  for (std::size_t row = 0; row < rows; ++row) {
    const std::span<float> of_row = std::span(weights).subspan(row * rank, rank);
    if (chosen < rank && static_cast<std::size_t>(part.indices[chosen]) == row) {
      of_row[chosen++] = 1;
    } else {
      std::ranges::copy(part.weights.subspan((row - chosen) * rank, rank), of_row.begin());
    }
  }
  return weights;
}

void add_part(const WordPart& part, const TensorShape& shape, std::span<float> sum) {
  if (part.is_plain) {
    std::ranges::transform(sum, part.rows, sum.begin(), std::plus());
    return;
  }
  const std::size_t rank = part.indices.size();
  const std::vector<float> weights = weights_of_all(part, shape.rows);
  add_product({weights.data(), shape.rows, rank}, {part.rows.data(), rank, shape.columns},
              {sum.data(), shape.rows, shape.columns});
}

// Subtracts the rebuilt matrix in blocks of rows, which stay in the cache for both norms.
bool gives_back(std::span<const float> written, std::span<const float> matrix,
                const TensorShape& shape) {
  constexpr std::size_t kBlockRows = 64;
  const auto part = read_part(written, shape);
  if (!part) return false;
  const auto [p, q] = shape;
  const std::size_t rank = part->indices.size();
  std::vector<float> weights = weights_of_all(*part, p);
  std::ranges::transform(weights, weights.begin(), std::negate());
  double squared_norm = 0;
  double squared_error = 0;
  std::vector<float> block;
  for (std::size_t first = 0; first < p; first += kBlockRows) {
    const std::size_t rows = std::min(kBlockRows, p - first);
    const auto values = matrix.subspan(first * q, rows * q);
    block.assign(values.begin(), values.end());
    squared_norm += std::pow(norm_in_double(block), 2);
    add_product({weights.data() + first * rank, rows, rank}, {part->rows.data(), rank, q},
                {block.data(), rows, q});
    squared_error += std::pow(norm_in_double(block), 2);
  }
  return std::sqrt(squared_error) <= kTolerance * std::sqrt(squared_norm);
}

// Returns null if the matrix must be sent uncompressed.
std::optional<std::vector<float>> decomposed_part(std::span<const float> matrix,
                                                  const TensorShape& shape, std::uint32_t rank) {
  if (!low_rank_size(LowRankForm::Decomposition, shape, rank)) return std::nullopt;
  const auto found = interpolate(matrix, shape, rank);
  if (!found) return std::nullopt;
  std::vector<float> part{static_cast<float>(found->rows.size())};
  for (const std::uint32_t row : found->rows) part.push_back(static_cast<float>(row));
  for (const std::uint32_t row : found->rows) {
    const auto values = matrix.subspan(row * shape.columns, shape.columns);
    part.insert(part.end(), values.begin(), values.end());
  }
  part.insert(part.end(), found->weights.begin(), found->weights.end());
  if (!gives_back(part, matrix, shape)) return std::nullopt;
  return part;
}

}  // namespace

LowRankForm form_under(const GradientCode& code) {
  const bool repeats_sums = !code.groups().empty() && code.shape().components == 1 &&
                            code.shape().stragglers > 0 && !code.is_approximate();
  return repeats_sums ? LowRankForm::Decomposition : LowRankForm::Sketch;
}

std::vector<float> decompose(std::span<const float> gradient, std::span<const TensorShape> tensors,
                             std::span<const std::uint32_t> ranks) {
  std::vector<float> word;
  for (std::size_t i = 0; i < tensors.size(); ++i) {
    const auto values = take_front(gradient, tensors[i].size());
    if (const auto part = decomposed_part(values, tensors[i], i < ranks.size() ? ranks[i] : 0)) {
      word.insert(word.end(), part->begin(), part->end());
    } else {
      word.push_back(kPlainMark);
      word.insert(word.end(), values.begin(), values.end());
    }
  }
  return word;
}

Status check_decomposed(std::span<const float> word, std::span<const TensorShape> tensors) {
  if (const auto parts = read_word(word, tensors); !parts) return fail(parts.error());
  return {};
}

Result<std::vector<std::uint32_t>> decode_decomposed(GradientCode& code, Survivors survivors,
                                                     std::span<const std::span<const float>> words,
                                                     std::span<const TensorShape> tensors,
                                                     std::span<float> sum) {
  if (form_under(code) != LowRankForm::Decomposition) {
    return invalid(cat(code.spec(), " cannot carry decompositions"), "use frc, or send sketches");
  }
  const auto decoding = code.decoding_of(survivors);
  if (!decoding) return fail(decoding.error());
  std::ranges::fill(sum, 0.0F);
  std::set<std::uint32_t> plain;
  for (std::size_t w = 0; w < survivors.size(); ++w) {
    if ((*decoding)->at(0, w) == 0) continue;  // One worker of each group has the weight 1.
    const auto parts = read_word(words[w], tensors);
    if (!parts) return fail(parts.error());
    std::size_t begin = 0;
    for (std::uint32_t i = 0; i < tensors.size(); ++i) {
      add_part((*parts)[i], tensors[i], sum.subspan(begin, tensors[i].size()));
      begin += tensors[i].size();
      if ((*parts)[i].is_plain) plain.insert(i);
    }
  }
  return std::vector(plain.begin(), plain.end());
}

}  // namespace paceline::coding
