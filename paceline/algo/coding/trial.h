#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <vector>

#include "paceline/algo/coding/code.h"
#include "paceline/algo/coding/low_rank_options.h"
#include "paceline/algo/coding/ranks.h"

namespace paceline::coding {

// A code tried out: every set of n - s survivors, or many, on random gradients.
struct Trial {
  std::vector<std::vector<std::uint32_t>> survivor_sets;
  bool exhaustive = false;
  // The worst relative error of a decoded sum, payloads rounded to that type. null: not tried, or a
  // low-rank sum was not accepted.
  std::optional<double> error_float;
  std::optional<double> error_double;
  double amplification = 0;                    // as GradientCode::worst_amplification()
  std::vector<std::vector<double>> gradients;  // [partitions]
  std::vector<std::vector<double>>
      payloads;                 // [workers] what each sent; of sketches without probes
  std::size_t probes_sent = 0;  // by each worker
};

// Gradients of `size` numbers in [-1, 1). limit: of sets.
Trial try_code(GradientCode& code, std::size_t size, std::size_t limit, std::uint64_t seed);

// Gradients of a dense layer, together of options.rank, sketched as a run does (layered.h).
// Nothing: the layer is too large to try.
std::optional<Trial> try_low_rank(GradientCode& code, const TensorShape& layer,
                                  const LowRankOptions& options, std::size_t limit,
                                  std::uint64_t seed);

}  // namespace paceline::coding
