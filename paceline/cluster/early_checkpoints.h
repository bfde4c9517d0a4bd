#pragma once

#include <cstdint>
#include <optional>

#include "paceline/cluster/parts.h"

namespace paceline::cluster {

// A coordinator writes a checkpoint after each interval. On unreliable hosts, no coordinator may
// live that long. So the leader of several hosts asks for an earlier one at these moments:
//   - when a coordinator has begun to train;
//   - when only one host is left with the model in its memory.
//
// Invariant: a request waits until the training that it protects has taken about ten times as long
// as a checkpoint does.
class EarlyCheckpoints {
 public:
  explicit EarlyCheckpoints(Parts parts) : parts_(parts) {}

  // `stats` are those of this host's coordinator, or null.
  void advance(const ClusterMap& map, const core::RunStats* stats);

 private:
  // The training since the coordinator's start, or since its last checkpoint.
  struct Unsaved {
    Time since{};
    std::uint64_t written = 0;  // CheckpointStats::written at that time.
    bool has_asked = false;
    bool is_exposed = false;  // One of those moments has come.
  };

  Parts parts_;
  std::optional<Unsaved> unsaved_;  // Null unless a coordinator trains.
  std::optional<Time> shared_at_;   // Last time at which two hosts had the model.
};

}  // namespace paceline::cluster
