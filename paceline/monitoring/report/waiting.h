#pragma once

#include "paceline/monitoring/report/json_field.h"

namespace paceline::monitoring {

// Gives a status the phase `waiting`: the run cannot train until hosts return. It removes all
// speeds, the ETA and the advice, because they describe the time before the wait.
void mark_as_waiting(Json& status);

}  // namespace paceline::monitoring
