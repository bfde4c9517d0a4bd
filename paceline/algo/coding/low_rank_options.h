#pragma once

#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>

#include "paceline/base/result.h"
#include "paceline/base/tensor.h"

namespace paceline::coding {

// lowrank(INNER)[,rank=auto|R][,tolerance=T]
struct LowRankOptions {
  std::string inner;                  // of the linear code, as make_code() reads it
  std::optional<std::uint32_t> rank;  // to begin with; nothing: auto, it follows the gradients
  std::optional<double> tolerance;    // of the probes' estimate; nothing: exact
  std::string spec() const;           // all written out
};

inline constexpr std::uint32_t kFirstRank = 8;  // that rank=auto begins with

bool is_low_rank(std::string_view spec);  // lowrank(..., or lowrank alone
// Errors name what is wrong and what to write.
Result<LowRankOptions> parse_low_rank(std::string_view spec);
// Has some matrix of these that rank? One that follows the gradients is always right.
Status check_rank(const LowRankOptions& options, std::span<const TensorShape> tensors);

}  // namespace paceline::coding
