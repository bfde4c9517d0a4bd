#pragma once

#include <cstdint>
#include <memory>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/algo/coding/linear_code.h"
#include "paceline/base/random.h"

namespace paceline::coding {

// Can `workers` with `load` partitions each bear `stragglers`? Errors name the code, s, d and n.
Status check_load(std::string_view code, std::uint32_t workers, std::uint32_t stragglers,
                  std::uint32_t load);
// Is that not too much work to make? Errors name the code and its numbers.
Status check_work(std::string_view spec, const CodeShape& shape, double work);

// Worker w holds partitions w, w + 1, ... w + load - 1 (mod workers): as many partitions as
// workers.
std::vector<std::vector<std::uint32_t>> cyclic_assignment(std::uint32_t workers,
                                                          std::uint32_t load);

// A code on any placement where each partition has s + m holders (Ye and Abbe 2018 is the cyclic
// one; that any placement does as well is Jahani-Nezhad and Maddah-Ali 2021). Takes s relations and
// m decoding rows, orthonormal together, and gives the holders of each partition the weights that
// fit them: a system of s + m equations a partition. The rows are harmonics at the workers' places
// on a circle (ours): any s missing are then far from singular. Neighbours, which a partition's
// holders are, lie a stride apart, so that they are spread over the circle; each draw is another
// stride, the seed has no part in them. Draws beyond the last stride are uniformly random rows.
// Beside random rows alone, best of 16 draws, the worst amplification falls from 332 to 9 at n =
// 20, s = 2, d = 5 and from 2e5 to 4 at n = 40, s = 3, d = 5. Null where a system is near singular.
// shape: load is found here.
std::unique_ptr<LinearCode> draw_on_placement(std::string spec, CodeShape shape,
                                              std::vector<std::vector<std::uint32_t>> assignment,
                                              std::uint32_t draw, Rng rng);
// Multiplications of such a draw, about.
double work_on_placement(const CodeShape& shape);
inline constexpr std::uint32_t kDrawsOnPlacement = 128;

}  // namespace paceline::coding
