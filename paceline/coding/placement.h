#pragma once

#include <cstdint>
#include <memory>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/random.h"
#include "paceline/coding/linear_code.h"

namespace paceline::coding {

// Checks that `workers` with `load` partitions each can tolerate `stragglers`. Errors name the
// code, s, d and n.
Status check_load(std::string_view code, std::uint32_t workers, std::uint32_t stragglers,
                  std::uint32_t load);
// Fails if the code is too much work to make. Errors name the code and its numbers.
Status check_work(std::string_view spec, const CodeShape& shape, double work);

// Worker w holds partitions w, w + 1, ... w + load - 1 (mod workers). There are as many partitions
// as workers.
std::vector<std::vector<std::uint32_t>> cyclic_assignment(std::uint32_t workers,
                                                          std::uint32_t load);

// Draws a code on any placement where each partition has s + m holders. Ye and Abbe 2018 use the
// cyclic placement. Jahani-Nezhad and Maddah-Ali 2021 show that any placement does as well.
// The function chooses s relations and m decoding rows that are orthonormal together. For each
// partition it then solves s + m equations for the weights of the holders.
// The rows are harmonics at the workers' places on a circle (our own idea), so any s missing
// workers leave a system that is far from singular. A partition's holders are neighbours, and a
// stride between neighbours spreads them over the circle. Each draw uses another stride or phase,
// independently of the seed. Draws beyond the last stride use uniformly random rows.
// Compared with the best of 16 random draws, the worst amplification falls from 332 to 9 at n = 20,
// s = 2, d = 5, and from 2e5 to 4 at n = 40, s = 3, d = 5.
// Returns null if a system is nearly singular. The function computes shape.load itself.
std::unique_ptr<LinearCode> draw_on_placement(std::string spec, CodeShape shape,
                                              std::vector<std::vector<std::uint32_t>> assignment,
                                              std::uint32_t draw, Rng rng);
// Estimates the multiplications of one such draw.
double work_on_placement(const CodeShape& shape);
inline constexpr std::uint32_t kDrawsOnPlacement = 128;

}  // namespace paceline::coding
