#pragma once

#include <string>

#include "paceline/lab/compare.h"

namespace paceline::lab {

// A comparison as one HTML file that needs nothing else: the page of `paceline report`, with a
// timeline for each policy. Its size is bounded, whatever was compared.
std::string comparison_html(const Comparison& comparison);

}  // namespace paceline::lab
