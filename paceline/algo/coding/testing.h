#pragma once

#include <cmath>
#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include <Eigen/Dense>
#include <gtest/gtest.h>

#include "paceline/algo/coding/code.h"
#include "paceline/algo/coding/encode.h"
#include "paceline/algo/coding/linear_code.h"
#include "paceline/algo/coding/registry.h"
#include "paceline/base/random.h"

namespace paceline::coding {

// The tests of codes compare against these deliberately simple implementations.

// Returns k identity matrices side by side, [m, k m]. A decoding times encode(survivors) must equal
// this matrix.
inline Eigen::MatrixXd sum_matrix(const CodeShape& shape) {
  return Eigen::MatrixXd::Identity(shape.components, shape.components)
      .replicate(1, shape.partitions);
}

// Compares ranks to check that every row of sum_matrix() is in the span of the survivors' rows.
inline bool can_decode_by_rank(const GradientCode& code, Survivors survivors) {
  const Eigen::MatrixXd all = encode_matrix(code);
  const Eigen::MatrixXd sum = sum_matrix(code.shape());
  const auto count = static_cast<Eigen::Index>(survivors.size());
  Eigen::MatrixXd stacked(count + sum.rows(), all.cols());
  for (Eigen::Index i = 0; i < count; ++i) {
    stacked.row(i) = all.row(survivors[static_cast<std::size_t>(i)]);
  }
  stacked.bottomRows(sum.rows()) = sum;
  const auto rank = [](const Eigen::MatrixXd& matrix) {
    if (matrix.rows() == 0) return Eigen::Index{0};
    Eigen::ColPivHouseholderQR<Eigen::MatrixXd> qr(matrix.transpose());
    qr.setThreshold(1e-9);
    return qr.rank();
  };
  return rank(stacked.topRows(count)) == rank(stacked);
}

// Returns all subsets of 0..n-1 with `size` members, in lexicographic order. n must be small.
inline std::vector<std::vector<std::uint32_t>> subsets(std::uint32_t n, std::uint32_t size) {
  std::vector<std::vector<std::uint32_t>> all;
  std::vector<std::uint32_t> chosen(size);
  const auto extend = [&](auto&& self, std::uint32_t at, std::uint32_t from) -> void {
    if (at == size) {
      all.push_back(chosen);
      return;
    }
    for (std::uint32_t i = from; i + (size - at) <= n; ++i) {
      chosen[at] = i;
      self(self, at + 1, i + 1);
    }
  };
  extend(extend, 0, 0);
  return all;
}

// Makes a code with seed 1. The test fails if the code cannot be made.
inline std::unique_ptr<GradientCode> make(const std::string& spec, std::uint32_t workers) {
  auto made = make_code(spec, workers, 1);
  EXPECT_TRUE(made) << to_string(made.error());
  return std::move(*made);
}

// Returns the code whose encode_matrix() is `encode`.
inline std::unique_ptr<LinearCode> code_of(const Eigen::MatrixXd& encode, std::uint32_t stragglers,
                                           std::uint32_t components) {
  const auto workers = static_cast<std::uint32_t>(encode.rows());
  const auto partitions = static_cast<std::uint32_t>(encode.cols()) / components;
  std::vector<std::vector<std::uint32_t>> assignment(workers);
  std::vector<std::vector<double>> encoding(workers);
  for (std::uint32_t w = 0; w < workers; ++w) {
    for (std::uint32_t p = 0; p < partitions; ++p) {
      const auto block = encode.row(w).segment(p * components, components);
      if (block.isZero(0)) continue;
      assignment[w].push_back(p);
      encoding[w].insert(encoding[w].end(), block.begin(), block.end());
    }
  }
  return std::make_unique<LinearCode>(
      "given", CodeShape{workers, partitions, stragglers, partitions, components}, assignment,
      encoding, dual_of(encode, components));
}

// The values are uniform in [-1, 1).
inline std::vector<std::vector<double>> random_gradients(std::uint32_t partitions, std::size_t size,
                                                         std::uint64_t seed) {
  Rng rng(seed);
  std::vector<std::vector<double>> gradients(partitions, std::vector<double>(size));
  for (auto& gradient : gradients) {
    for (double& value : gradient) value = 2 * rng.unit() - 1;
  }
  return gradients;
}

// Encodes and decodes the payloads in T, and returns |decoded - true| / |true|.
template <typename T>
double decode_error(GradientCode& code, Survivors survivors,
                    const std::vector<std::vector<double>>& gradients) {
  const std::size_t size = gradients[0].size();
  std::vector<std::vector<T>> parts;
  for (const auto& gradient : gradients) parts.emplace_back(gradient.begin(), gradient.end());
  std::vector<std::vector<T>> payloads;
  for (const std::uint32_t worker : survivors) {
    std::vector<std::span<const T>> held;
    for (const std::uint32_t p : code.partitions_of(worker)) held.emplace_back(parts[p]);
    auto& payload = payloads.emplace_back(component_length(size, code.shape().components));
    encode<T>(code, worker, held, payload);
  }
  const auto decoding = code.decoding_of(survivors);
  if (!decoding) return INFINITY;
  const std::vector<std::span<const T>> sent(payloads.begin(), payloads.end());
  std::vector<T> sum(size);
  decode<T>(**decoding, sent, sum);
  double wrong = 0;
  double right = 0;
  for (std::size_t i = 0; i < size; ++i) {
    double exact = 0;
    for (const auto& part : parts) exact += static_cast<double>(part[i]);
    wrong += std::pow(static_cast<double>(sum[i]) - exact, 2);
    right += exact * exact;
  }
  return std::sqrt(wrong / right);
}

}  // namespace paceline::coding
