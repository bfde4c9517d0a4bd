#pragma once

#include <cstddef>
#include <cstdint>
#include <vector>

#include "paceline/base/random.h"

namespace paceline::coding {

// Which workers are missing, ascending.
using Missing = std::vector<std::uint32_t>;

// C(workers, missing), or `limit` if it is larger.
std::size_t count_sets(std::uint32_t workers, std::uint32_t missing, std::size_t limit);

// All sets of `missing` of `workers`, if these are at most `limit`; else, in this order, all runs
// of neighbours (also around the end), where codes of cyclic placement are weakest, a run in every
// other stride, where codes that lay neighbours apart are, and random sets, `limit` together at
// least the runs. missing: <= workers.
std::vector<Missing> missing_sets(std::uint32_t workers, std::uint32_t missing, std::size_t limit,
                                  Rng rng);

// Those who are there when these are missing.
std::vector<std::uint32_t> without(std::uint32_t workers, const Missing& missing);

}  // namespace paceline::coding
