#pragma once

#include <string>

#include "paceline/lab/compare.h"

namespace paceline::lab {

// Renders a comparison as one self-contained HTML page, with a timeline for each policy. The page's
// size is bounded.
std::string comparison_html(const Comparison& comparison);

}  // namespace paceline::lab
