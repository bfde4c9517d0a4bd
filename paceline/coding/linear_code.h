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

#include "paceline/base/random.h"
#include "paceline/coding/code.h"
#include "paceline/coding/registry.h"
#include "paceline/coding/survivor_sets.h"

// A code that is exact on paper may be useless in float32. Some sets of survivors need huge
// decoding weights, which amplify the rounding of the payloads, and nothing would report the wrong
// sum. So this file does not only decode. It measures the amplification over many sets, picks the
// best of several random codes, and refuses a code that amplifies too much.
namespace paceline::coding {

// Holds all that decoding needs to know about a linear code. It is small even for a large encoding.
struct Dual {
  // [n, r]. Its orthonormal columns v satisfy sum_i v_i payload_i = 0 for all gradients.
  Eigen::MatrixXd relations;
  // [m, n]. The weights of least norm that decode from all n workers.
  Eigen::MatrixXd everybody;
};

// To decode a set of survivors, this code adds to `everybody` a combination of relations that makes
// the weights of the missing workers zero. That system has one equation per missing worker, for any
// n. It has a solution exactly if the sum is in the span of the survivors' payloads.
class LinearCode final : public GradientCode {
 public:
  LinearCode(std::string spec, CodeShape shape, std::vector<std::vector<std::uint32_t>> assignment,
             std::vector<std::vector<double>> encoding, Dual dual);

  bool can_decode(Survivors survivors) const override;

  // Returns the worst amplification over these sets, or infinity if a set cannot be decoded. Stops
  // at the first set that exceeds `enough`.
  double worst_over(std::span<const Missing> sets, double enough = INFINITY) const;
  void note_worst(double worst) { set_worst_amplification(worst); }

 private:
  Result<Coefficients> solve(Survivors survivors) const override;
  // Returns the combination of relations [r, m], or nothing if the others cannot give the sum.
  std::optional<Eigen::MatrixXd> mix_without(const Missing& missing) const;

  Dual dual_;
  double everybody_norm_;
  Eigen::VectorXd payload_squares_;  // |encoding|^2 of each worker
};

// Returns the matrix encode [n, k m]. Worker j's payload is the sum over i, c of encode(j, i m + c)
// times component c of gradient i.
Eigen::MatrixXd encode_matrix(const GradientCode& code);

// Computes the dual of a code from its encode matrix in O(n^2 k m). The sum must be decodable when
// all workers answer.
Dual dual_of(const Eigen::MatrixXd& encode, std::uint32_t components);

// Returns all sets of s missing workers, or a sample of up to `max_sets` sets. The sample is
// smaller if each set is expensive. It always includes the runs of neighbours.
std::vector<Missing> sets_to_try(const CodeShape& shape, std::uint32_t max_sets, const Rng& rng);
// Maximum number of survivor sets on which we check a code before we use it.
inline constexpr std::uint32_t kThorough = 10000;

// Returns the draw with the lowest worst amplification over a sample of survivor sets, or the first
// draw that is good enough. Its worst_amplification() then covers all sets, or a large sample.
// `draw` returns a code, or null for a singular draw. The result is null if all draws are singular.
std::unique_ptr<LinearCode> best_of(
    std::uint32_t draws, const Rng& rng,
    const std::function<std::unique_ptr<LinearCode>(std::uint32_t draw, Rng rng)>& draw);

// Returns the code. Fails if the code is null or its worst amplification exceeds kMaxAmplification.
// The error gives the numbers.
Made accept(std::unique_ptr<LinearCode> code);

// Formats an amplification for an error message: "332 times", or that it has no bound.
std::string times(double amplification);

// Suggests a grouped code to replace a code of this shape, with the same n: "'grouped:s=1,d=3'".
std::string grouped_instead(const CodeShape& shape);

// Maximum number of multiplications for making a code: a second or two.
inline constexpr double kMaxWork = 1e9;
// Returns how many draws to make: `max_draws`, or fewer if each draw is expensive.
std::uint32_t draws_of(double work, std::uint32_t max_draws);

// Keeps the float32 rounding (6e-8) at 2.4e-4, so that a decoded sum stays within 1e-3.
inline constexpr double kMaxAmplification = 4000;

}  // namespace paceline::coding
