#pragma once

#include <span>

#include "paceline/parameter_server/coordinator/push_tracker.h"
#include "paceline/protocol/messages.h"

namespace paceline::core::ps {

// Makes the update clip the mean of its pushes, as their script would clip the gradient of one
// batch. The update has its weights already.
//
// No process sees that mean whole, and asking the servers for its norm would cost a round trip and
// a state to recover. But the squared norm of a weighted sum follows from the inner products of
// its terms, which the servers report with each push.
void add_clipping(protocol::Update& update, std::span<const PendingPush> pushes);

}  // namespace paceline::core::ps
