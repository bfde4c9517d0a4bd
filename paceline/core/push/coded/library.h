#pragma once

#include "paceline/core/push/codes.h"

namespace paceline::core::coded {

// Returns all gradient codes that a run can train with. The library is never destroyed.
const CodeLibrary& library();

}  // namespace paceline::core::coded
