#pragma once

#include <cstdint>
#include <vector>

#include "paceline/algo/coding/code.h"

namespace paceline::coding {

// workers / load groups of neighbours, the first ones a worker larger where it does not divide.
// load: 1 to workers.
std::vector<std::vector<std::uint32_t>> make_groups(std::uint32_t workers, std::uint32_t load);

// Group g holds partitions g * load ... (g + 1) * load - 1, all of them at each of its workers.
std::vector<std::vector<std::uint32_t>> grouped_assignment(
    const std::vector<std::vector<std::uint32_t>>& groups, std::uint32_t load);

// Of each group, the positions within it of those survivors, ascending.
std::vector<std::vector<std::uint32_t>> survivors_of_groups(
    const std::vector<std::vector<std::uint32_t>>& groups, Survivors survivors);

}  // namespace paceline::coding
