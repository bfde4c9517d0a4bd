#pragma once

#include <memory>

#include "paceline/core/push/push.h"

namespace paceline::core {

// The gradient of one step that a script has made (OwnSteps). The servers apply it with the
// script's learning rates. A step that the script skips has a gradient of zeros.
std::shared_ptr<PushMaker> make_script_maker(const MakerOptions& options);

}  // namespace paceline::core
