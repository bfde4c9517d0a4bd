#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <vector>

#include "paceline/coding/code.h"
#include "paceline/coding/low_rank_options.h"
#include "paceline/coding/ranks.h"

namespace paceline::coding {

// A trial decodes random gradients from every set of n - s survivors, or from many such sets.
struct Trial {
  std::vector<std::vector<std::uint32_t>> survivor_sets;
  bool exhaustive = false;
  // The worst relative errors of a decoded sum, with payloads rounded to that type. An error is
  // null if the type was not tried or the decoder rejected a low-rank sum.
  std::optional<double> error_float;
  std::optional<double> error_double;
  double amplification = 0;                    // as GradientCode::worst_amplification()
  std::vector<std::vector<double>> gradients;  // [partitions]
  std::vector<std::vector<double>> payloads;   // [workers] what each sent
};

// Tries the code on gradients of `size` floats in [-1, 1). `limit` bounds the number of sets.
Trial try_code(GradientCode& code, std::size_t size, std::size_t limit, std::uint64_t seed);

// Returns the form in which try_low_rank() sends a layer. Unless the options ask for a square
// sketch, the parameter server uses the same form.
LowRankForm form_of_trial(const GradientCode& code, const LowRankOptions& options);

// Tries the code on gradients of a dense layer whose sum has rank options.rank. Returns nothing if
// the layer is too large to try.
std::optional<Trial> try_low_rank(GradientCode& code, const TensorShape& layer,
                                  const LowRankOptions& options, std::size_t limit,
                                  std::uint64_t seed);

}  // namespace paceline::coding
