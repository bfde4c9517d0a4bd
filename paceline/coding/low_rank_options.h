#pragma once

#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>

#include "paceline/base/result.h"
#include "paceline/base/tensor.h"
#include "paceline/coding/ranks.h"

namespace paceline::coding {

// lowrank[(INNER)][,rank=auto|R][,sketch=square]
struct LowRankOptions {
  std::string inner = "uncoded";      // The linear code's spec, for make_code().
  std::optional<std::uint32_t> rank;  // The first rank. Null: the samples of a step.
  SketchKind sketch = SketchKind::Oversampled;
  std::string spec() const;  // Writes out all options.
};

bool is_low_rank(std::string_view spec);
// Errors name what is wrong and what to write.
Result<LowRankOptions> parse_low_rank(std::string_view spec);
// Fails if the rank is too high for every matrix among the tensors. rank=auto always passes.
Status check_rank(const LowRankOptions& options, std::span<const TensorShape> tensors);
// Returns a warning with the reason if almost all weights are sent uncompressed. `ranks` are the
// present ranks of a RankTracker that began with `first_rank`.
std::optional<std::string> no_saving_warning(std::span<const Tensor> tensors,
                                             std::uint64_t first_rank,
                                             std::span<const std::uint32_t> ranks,
                                             LowRankForm form = LowRankForm::Sketch);

}  // namespace paceline::coding
