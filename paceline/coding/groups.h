#pragma once

#include <cstdint>
#include <vector>

#include "paceline/coding/code.h"

namespace paceline::coding {

// Returns workers / load groups of neighbouring workers. If there is a remainder, the first groups
// get the extra workers. `load` is 1 to `workers`.
std::vector<std::vector<std::uint32_t>> make_groups(std::uint32_t workers, std::uint32_t load);

// Each worker of group g holds all the partitions g * load ... (g + 1) * load - 1.
std::vector<std::vector<std::uint32_t>> grouped_assignment(
    const std::vector<std::vector<std::uint32_t>>& groups, std::uint32_t load);

// Returns the positions of the survivors within each group, in ascending order.
std::vector<std::vector<std::uint32_t>> survivors_of_groups(
    const std::vector<std::vector<std::uint32_t>>& groups, Survivors survivors);

}  // namespace paceline::coding
