#pragma once

#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>

#include "paceline/base/result.h"
#include "paceline/base/tensor.h"

namespace paceline::coding {

// The columns and rows of a sketch for rank R (ranks.h).
enum class SketchKind : std::uint8_t {
  Oversampled,  // (R + 2, R + 6) does not amplify rounding errors.
  Double,       // (R, 2 R) is for a tolerance, where the rank is only about R.
  Square,       // (R, R) reaches the lower bound, but now and then amplifies rounding a lot.
};

// lowrank(INNER)[,rank=auto|R][,tolerance=T][,sketch=square]
struct LowRankOptions {
  std::string inner;                  // the linear code's spec, for make_code()
  std::optional<std::uint32_t> rank;  // initial rank; empty means auto: it follows the gradients
  std::optional<double> tolerance;    // limit of the probes' estimate; empty means exact
  SketchKind sketch = SketchKind::Oversampled;
  std::string spec() const;  // Writes out all options.
};

inline constexpr std::uint32_t kFirstRank = 8;  // Initial rank of rank=auto.

bool is_low_rank(std::string_view spec);  // Matches "lowrank(..." and "lowrank" alone.
// Errors name what is wrong and what to write.
Result<LowRankOptions> parse_low_rank(std::string_view spec);
// Fails if the rank is too high for every matrix among the tensors. rank=auto always passes.
Status check_rank(const LowRankOptions& options, std::span<const TensorShape> tensors);

}  // namespace paceline::coding
