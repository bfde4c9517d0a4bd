#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <string>

#include "paceline/algo/coding/trial.h"
#include "paceline/base/result.h"
#include "paceline/lab/commands.h"

namespace paceline::lab {

// What `paceline code` is asked for, read and made.
struct CodeQuestion {
  std::unique_ptr<coding::GradientCode> code;
  std::string name;                   // "ye_abbe", "lowrank"
  std::string spec;                   // all written out
  std::uint64_t size = 0;             // numbers of the gradient
  std::optional<TensorShape> layer;   // with --shape
  coding::LowRankOptions low_rank;    // with a rank: what it is tried with
  std::optional<std::uint32_t> rank;  // of the layer's gradient
  std::optional<Ranks> ranks;         // of its sketch. null: it goes in full
};

// Code::InvalidArgument with the option that is wrong.
Result<CodeQuestion> read_question(const CodeArgs& args);

}  // namespace paceline::lab
