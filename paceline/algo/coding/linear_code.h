#pragma once

#include <cmath>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include <Eigen/Dense>

#include "paceline/algo/coding/code.h"
#include "paceline/algo/coding/registry.h"
#include "paceline/algo/coding/survivor_sets.h"
#include "paceline/base/random.h"

namespace paceline::coding {

// All that decoding needs to know of a linear code, small where its encoding is large.
struct Dual {
  // [n, r], orthonormal columns v: sum_i v_i payload_i = 0 whatever the gradients are.
  Eigen::MatrixXd relations;
  // [m, n]: decodes from all n; of all that do, the one of least norm.
  Eigen::MatrixXd everybody;
};

// What decodes a set of survivors is `everybody` plus a combination of relations that makes the
// weights of the missing zero: a system of as many equations as are missing, however many workers
// there are. It has a solution exactly if the sum is in the span of what the survivors sent.
class LinearCode final : public GradientCode {
 public:
  LinearCode(std::string spec, CodeShape shape, std::vector<std::vector<std::uint32_t>> assignment,
             std::vector<std::vector<double>> encoding, Dual dual);

  std::string spec() const override { return spec_; }
  bool can_decode(Survivors survivors) const override;

  // Worst amplification over these sets; infinite where one cannot be decoded. Stops at the first
  // that passes `enough`.
  double worst_over(std::span<const Missing> sets, double enough = INFINITY) const;
  void note_worst(double worst) { set_worst_amplification(worst); }

 private:
  Result<Coefficients> solve(Survivors survivors) const override;
  // [r, m]: the combination of relations; nothing: the sum is not in what the others sent.
  std::optional<Eigen::MatrixXd> mix_without(const Missing& missing) const;

  std::string spec_;
  Dual dual_;
  double everybody_norm_;
  Eigen::VectorXd payload_squares_;  // |encoding|^2 of each worker
};

// [n, k m]: worker j's payload is the sum over i, c of encode(j, i m + c) times component c of
// gradient i.
Eigen::MatrixXd encode_matrix(const GradientCode& code);

// The dual of a code from its encode matrix: O(n^2 k m). Only for codes whose sum can be decoded
// from everybody.
Dual dual_of(const Eigen::MatrixXd& encode, std::uint32_t components);

// All sets of s missing, or at most so many, fewer where each is much work; runs of neighbours are
// always among them.
std::vector<Missing> sets_to_try(const CodeShape& shape, std::uint32_t most, const Rng& rng);
// So many a code is tried with before it is used.
inline constexpr std::uint32_t kThorough = 10000;

// The best of some draws: the one whose worst amplification is least over a sample of survivor
// sets, or the first that is good enough. Its worst_amplification() is then taken over all sets, or
// a large sample. draw: a code, or null where the draw is singular; null too if all are.
std::unique_ptr<LinearCode> best_of(
    std::uint32_t draws, const Rng& rng,
    const std::function<std::unique_ptr<LinearCode>(std::uint32_t draw, Rng rng)>& draw);

// That code, or, with the numbers, why not: it is null, or its worst amplification passes
// kMaxAmplification.
Made accept(std::unique_ptr<LinearCode> code);

// "332 times", or that it is without bound: how errors say an amplification.
std::string times(double amplification);

// "'grouped:s=1,d=3'": what can be made instead of a code of that shape, by as many workers.
std::string grouped_instead(const CodeShape& shape);

// Multiplications that making a code may take: a second or two.
inline constexpr double kMaxWork = 1e9;
// So many draws at most, fewer where one of them is much work.
std::uint32_t draws_of(double work, std::uint32_t most);

// Rounding to float32 (6e-8) times this is 2.4e-4: a decoded sum stays within 1e-3.
inline constexpr double kMaxAmplification = 4000;

}  // namespace paceline::coding
