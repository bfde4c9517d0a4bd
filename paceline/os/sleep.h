#pragma once

#include "paceline/base/time.h"

namespace paceline::os {

// Returns the total time for which this machine was suspended. The steady clock omits that time.
// The result may be too small by the duration of the call.
Duration time_slept();

}  // namespace paceline::os
