#pragma once

#include <string>

#include "paceline/lab/compare.h"

namespace paceline::lab {

// Returns the page of a comparison. Its curves and lanes are those of each policy's first seed, and
// its results are means over the seeds.
std::string comparison_html(const Comparison& comparison);

}  // namespace paceline::lab
