#pragma once

#include <optional>

#include "paceline/protocol/messages.h"

// Decides whether training has become unstable (ADR 37). The whole state is a protocol::GuardState,
// which the servers keep for the next coordinator.
//
// Growing norms alone prove nothing. They grow fifteenfold when a CNN leaves its first plateau, but
// its loss falls meanwhile. A rare sample raises both the norm and the loss, but the next batch is
// usual again. So a push is evidence only if both are far above their moving means, and each push
// below a mean halves the evidence.
namespace paceline::parameter_server {

struct Observation {
  std::optional<double> norm;       // Null if the gradient was not finite.
  std::optional<double> loss = {};  // Null if the worker does not know it.
  double share = 1;                 // The push's share of an optimizer step.
};

void observe(protocol::GuardState& state, const Observation& push);
bool is_calm(const protocol::GuardState& state);
bool is_unstable(const protocol::GuardState& state);

}  // namespace paceline::parameter_server
