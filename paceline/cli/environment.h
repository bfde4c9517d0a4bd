#pragma once

#include <string_view>

#include "paceline/base/result.h"

namespace paceline::cli {

// Refuses unknown variables that begin with PACELINE_, because they would be ignored without a
// word. `environment` is a null-terminated list of "NAME=value".
Status check_environment(const char* const* environment);

}  // namespace paceline::cli
