#pragma once

#include <cstdint>
#include <optional>
#include <type_traits>
#include <vector>

#include "paceline/algo/coding/code.h"
#include "paceline/algo/coding/low_rank_options.h"
#include "paceline/algo/coding/sketch.h"

namespace paceline::coding {

// Low-rank layer codes: sketch, then any linear code. What travels of a layer [p, q]
// are the numbers of its sketch instead of its p q entries, through the code's encode and decode.

// How a layer [p, q] is sketched at rank R; nothing: it is sent in full, for the sketch and its
// probes would not be fewer numbers. R: 1 to min(p, q).
// is_exact: (R + 2, R + 6), which leaves no rounding to magnify; else (R, 2 R), for sums of about
// that rank.
std::optional<Ranks> ranks_for(std::uint32_t rank, std::uint32_t p, std::uint32_t q,
                               bool is_exact = true);
// The error estimate, relative, up to which a rebuilt sum of float32 sketches counts as exact.
inline constexpr double kTolerance = 1e-5;
// By how much more that is, and the noise of a decoded number, under a code: what it magnifies the
// rounding of what travels by.
double magnified_by(const GradientCode& code);

// The rank of one layer from step to step, between 1 and most.
class AdaptiveRank {
 public:
  explicit AdaptiveRank(std::uint32_t first, std::uint32_t most);
  std::uint32_t rank() const { return rank_; }
  // Not enough: by a quarter, by 4 at least. False: it is at most already.
  bool extend();
  // Enough. is_spare: by far (exact: sigma_R / sigma_1 below kSpare). After 20 such in a row it
  // shrinks by 2.
  void accept(bool is_spare);
  static constexpr double kSpare = 1e-6;

 private:
  std::uint32_t rank_;
  std::uint32_t most_;
  std::uint32_t slack_ = 0;  // accepts in a row with room to spare
};

// What decodes the sum over all partitions from the survivors' payloads, and, where the code has
// groups, what decodes each group's part of it: the views that a layer is decoded in.
std::vector<Coefficients> views_of(const Coefficients& decoding, Survivors survivors,
                                   std::span<const std::vector<std::uint32_t>> groups);

// A layer's sum from its decoded sketches: sum first (S2), then group by group (S3), both from the
// same payloads. Grows by rounds, until its rank is enough. T: of what travels.
template <typename T>
class LayerDecoder {
 public:
  // p, q: of the layer. views: as views_of() has.
  LayerDecoder(std::uint32_t p, std::uint32_t q, std::size_t views);

  Ranks ranks() const { return hooks_.front().ranks(); }
  // All numbers of the sum are there: whole() is what they say, whatever the probes do.
  bool is_complete() const;
  Eigen::MatrixXd whole(const Mixing<double>& mixing) const;  // [p, q]
  // numbers: those that sketch() made from ranks() to `to`, of the sum over that view. Each view
  // once, before the next raise; where `to` makes it complete, the first one is enough.
  void extend(Ranks to, std::size_t view, std::span<const T> numbers);
  void probe(std::size_t view, std::span<const T> probes);

  struct Rebuilt {
    std::vector<Factors> parts;  // to be added up: one, or one a group
    double error = 0;            // as the probes estimate it, relative; the worst part's
  };
  // Nothing: the rank is not enough for the sum, nor for every group. noise: relative, of a decoded
  // number.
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

// Of a number that came as T, relative, where nothing magnifies it.
template <typename T>
inline constexpr double kNoise = std::is_same_v<T, double> ? 1e-13 : 2e-7;

}  // namespace paceline::coding
