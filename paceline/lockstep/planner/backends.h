#pragma once

#include <map>
#include <string>
#include <vector>

#include "paceline/protocol/messages.h"

namespace paceline::lockstep {

// Decides which workers may all-reduce through torch.distributed, which has no encryption.
//
// Invariant: unless the user asks for it, a group has only the GPUs of one machine, and so it
// listens only on loopback.
struct Backends {
  std::map<WorkerId, protocol::Placement> placements = {};  // Of all workers, or empty for TLS.
  bool is_asked_for = false;
  std::vector<WorkerId> group = {};  // Members of the present group.
  bool is_forming = false;           // The present group is not ready yet.
  double forming_seconds = 0;        // Measured with the last complete group, or 0.

  // Returns the backend of a group of these workers, or "".
  std::string of(const std::vector<WorkerId>& members) const;
};

}  // namespace paceline::lockstep
