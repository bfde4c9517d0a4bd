#pragma once

#include <cstdint>
#include <optional>
#include <vector>

#include "paceline/base/ids.h"
#include "paceline/core/saved_progress.h"

namespace paceline::core {

// Round trip in seconds from which a link counts as long. TCP needs many round trips to reach the
// bandwidth of such a link, so short transfers show only its latency.
inline constexpr double kLongRoundTrip = 0.02;
// Round trips after which TCP's window fills even a long, fast link.
inline constexpr double kSlowStartRoundTrips = 12;

// A coordinator knows this about a host of its run. A rank that no machine has is not in use.
struct Machine {
  std::uint32_t first_worker = 0;  // Lowest rank of its workers.
  std::uint32_t workers = 0;
  bool is_local = false;                    // The coordinator runs here.
  bool is_present = true;                   // Otherwise nobody waits for its processes.
  std::uint64_t bytes_per_second = 0;       // Bandwidth of its link. 0 means unknown.
  std::vector<std::uint32_t> servers = {};  // The servers that run here.
  HostId id = 0;                            // A new host may get the ranks of an old one.
  // The worker whose script prints and saves, set on one machine. If none has it, it is worker 0.
  std::optional<std::uint32_t> main_worker = {};
  bool is_trusted = true;         // Otherwise it never leads, and holds no shards.
  SavedProgress checkpoint = {};  // Its checkpoints of this run, as far as the run can get them.
  double round_trip = 0;          // Round trip of its link in seconds. 0 means unknown.
  bool operator==(const Machine&) const = default;
};

}  // namespace paceline::core
