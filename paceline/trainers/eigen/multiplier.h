#pragma once

#include <cstdint>
#include <vector>

#include "paceline/base/instruction_set.h"
#include "paceline/base/matrix_view.h"

namespace paceline::trainers {

// Multiplies matrices. Eigen cannot choose its instructions at run time, and a BLAS adds in another
// order on each processor.
//
// Each element of a product is one running sum, which takes its terms in ascending order. So all
// instruction sets with fused multiply-add give the same bits. The bits also stay the same if the
// caller computes a product in blocks.
//
// Only one thread at a time may use a Multiplier.
class Multiplier {
 public:
  enum class Mode : std::uint8_t { Assign, Add };

  explicit Multiplier(InstructionSet set = supported_instruction_sets().back()) : set_(set) {}

  // Assigns or adds left times right to `out`. The factors may be transposed, but `out` may not.
  void multiply(MatrixView<const float> left, MatrixView<const float> right, MatrixView<float> out,
                Mode mode = Mode::Assign);

 private:
  InstructionSet set_;
  std::vector<float> left_panels_;
  std::vector<float> right_panels_;
};

}  // namespace paceline::trainers
