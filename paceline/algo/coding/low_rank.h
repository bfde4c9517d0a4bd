#pragma once

#include <cstdint>
#include <optional>
#include <type_traits>
#include <vector>

#include "paceline/algo/coding/code.h"
#include "paceline/algo/coding/low_rank_options.h"
#include "paceline/algo/coding/sketch.h"

namespace paceline::coding {

// A low-rank layer code sketches a layer [p, q] and then applies any linear code. The linear code
// encodes and decodes the numbers of the sketch instead of the layer's p q entries.

// Returns the sketch ranks of a layer [p, q] at rank R, from 1 to min(p, q). Returns nothing if the
// sketch and its probes would save no numbers. The layer is then sent in full.
std::optional<Ranks> ranks_for(std::uint32_t rank, std::uint32_t p, std::uint32_t q,
                               SketchKind kind = SketchKind::Oversampled);
// Largest estimated relative error at which a rebuilt sum of float32 sketches counts as exact.
inline constexpr double kTolerance = 1e-5;
inline constexpr double kSquareTolerance = 1e-2;  // The same for a square sketch.
// Returns how much the code amplifies the rounding of the payloads. The tolerance and the noise of
// a decoded number grow by this factor.
double magnified_by(const GradientCode& code);

// Tracks the rank of one layer from step to step, between 1 and `most`.
class AdaptiveRank {
 public:
  explicit AdaptiveRank(std::uint32_t first, std::uint32_t most);
  std::uint32_t rank() const { return rank_; }
  // Raises the rank by a quarter, and by at least 4, when it was not enough. Returns false if it is
  // already `most`.
  bool extend();
  // Records that the rank was enough. `is_spare` means that it was enough by far (for exact sums:
  // sigma_R / sigma_1 is below kSpare). After 20 such steps in a row the rank shrinks by 2.
  void accept(bool is_spare);
  static constexpr double kSpare = 1e-6;

 private:
  std::uint32_t rank_;
  std::uint32_t most_;
  std::uint32_t slack_ = 0;  // accepts in a row with room to spare
};

// Returns the views in which a layer is decoded. The first view decodes the sum over all partitions
// from the survivors' payloads. If the code has several groups, one more view decodes each group's
// part.
std::vector<Coefficients> views_of(const Coefficients& decoding, Survivors survivors,
                                   std::span<const std::vector<std::uint32_t>> groups);

// Rebuilds a layer's sum from its decoded sketches. It tries the whole sum first (S2), then group
// by group (S3), both from the same payloads. The sketches grow round by round until the rank is
// enough. T is the number type of the payloads.
template <typename T>
class LayerDecoder {
 public:
  // The layer is [p, q]. `views` is the number of views that views_of() returns.
  LayerDecoder(std::uint32_t p, std::uint32_t q, std::size_t views);

  Ranks ranks() const { return hooks_.front().ranks(); }
  // Returns whether all numbers of the sum have arrived. whole() then needs no check by the probes.
  bool is_complete() const;
  Eigen::MatrixXd whole(const Mixing<double>& mixing) const;  // [p, q]
  // `numbers` is the sketch() from ranks() to `to` of the sum over `view`. Call this once for each
  // view before the next raise. If `to` completes the layer, the first view is enough.
  void extend(Ranks to, std::size_t view, std::span<const T> numbers);
  void probe(std::size_t view, std::span<const T> probes);

  struct Rebuilt {
    std::vector<Factors> parts;  // Terms of the sum: one, or one per group.
    double error = 0;            // relative, of the worst part, estimated by the probes
  };
  // Returns nothing if the rank is too low both for the sum and for some group. `noise` is the
  // relative error of a decoded number.
  std::optional<Rebuilt> rebuild(const Mixing<double>& mixing, const Probes<T>& prober,
                                 double tolerance, double noise) const;

 private:
  std::optional<Factors> rebuild(std::size_t view, const Mixing<double>& mixing,
                                 const Probes<T>& prober, double tolerance, double noise,
                                 double& error) const;

  std::vector<Hook> hooks_;             // [views]
  std::vector<std::vector<T>> probes_;  // [views]
};

extern template class LayerDecoder<float>;
extern template class LayerDecoder<double>;

// The relative error of a number that was sent as T, before any amplification.
template <typename T>
inline constexpr double kNoise = std::is_same_v<T, double> ? 1e-13 : 2e-7;

}  // namespace paceline::coding
