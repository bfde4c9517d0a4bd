#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <string>

#include "paceline/base/result.h"
#include "paceline/coding/trial.h"
#include "paceline/experiments/commands.h"

namespace paceline::experiments {

// What `paceline code` is asked for, read and made.
struct CodeQuestion {
  std::unique_ptr<coding::GradientCode> code;
  std::string name;                            // "ye_abbe", "lowrank"
  std::string spec;                            // With every option spelled out.
  std::uint64_t size = 0;                      // Floats in the gradient.
  std::optional<TensorShape> layer;            // From --shape.
  coding::LowRankOptions low_rank;             // Used if there is a rank.
  std::optional<std::uint32_t> rank;           // Rank of the layer's gradient.
  std::optional<coding::SketchShape> sketch;   // Set if the layer is sent as a sketch.
  std::optional<std::uint64_t> decomposition;  // Its floats, if the layer is sent as one.

  bool uses_rank() const { return sketch || decomposition; }
};

// An error names the option that is wrong.
Result<CodeQuestion> read_question(const CodeArgs& args);

}  // namespace paceline::experiments
