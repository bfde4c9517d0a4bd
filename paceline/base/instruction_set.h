#pragma once

#include <cstdint>
#include <vector>

namespace paceline {

// Baseline is what every processor of the architecture has: SSE2 on x86-64, NEON on aarch64. Avx2
// includes fused multiply-add.
enum class InstructionSet : std::uint8_t { Baseline, Avx2, Avx512 };

// Lists the instruction sets of this processor. The last one is the fastest.
std::vector<InstructionSet> supported_instruction_sets();

}  // namespace paceline
