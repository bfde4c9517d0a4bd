#pragma once

#include "paceline/parameter_server/push/dense_values.h"

namespace paceline::parameter_server {

// Returns upper bounds for the squared norms of a compressed push's decoded values, from its scales
// and factors alone. `others` is that of its buffers. The payload lies in the host's memory, and
// may have any bytes. A bound is not finite if decoding might overflow.
optim::Squares bound_squares(const DenseValues& values);

}  // namespace paceline::parameter_server
