#pragma once

#include "paceline/parameter_server/push/codes.h"

namespace paceline::parameter_server::coded {

// Returns all gradient codes that a run can train with. The library is never destroyed.
const CodeLibrary& library();

}  // namespace paceline::parameter_server::coded
