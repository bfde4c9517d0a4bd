#pragma once

#include "paceline/core/push/codes.h"

namespace paceline::core::coded {

// All gradient codes that a run can train with. Lives for ever.
const CodeLibrary& library();

}  // namespace paceline::core::coded
