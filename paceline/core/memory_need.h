#pragma once

#include <cstdint>
#include <optional>
#include <string>

#include "paceline/base/result.h"
#include "paceline/base/tensor.h"

// The formula for the memory of a host. docs/explanation/memory.md explains its terms.
namespace paceline::core {

// Bytes that a worker needs without Paceline, in the memory of the host and not of a GPU.
struct OwnMemory {
  std::uint64_t weights = 0;   // Already allocated.
  std::uint64_t training = 0;  // Gradients and optimizer state, allocated when it trains.
};

// What one host does in a run.
struct HostLoad {
  bool is_lockstep = true;
  std::uint64_t parameters = 0;   // Number of floats that are sent.
  bool merges = false;            // Lockstep only, as in lockstep::UserChoices.
  bool forces_sharing = false;    // Likewise.
  std::uint32_t workers = 1;      // On this host.
  std::uint32_t all_workers = 1;  // In the whole run.
  std::uint32_t hosts = 1;
  std::uint32_t server_vectors = 0;  // Floats per parameter in the servers' optimizer.
  OwnMemory own = {};
  double server_share = 1;                      // Part of the model that this host's servers hold.
  bool is_asynchronous = false;                 // Parameter server only, like the next field.
  std::optional<Compression> compression = {};  // sync.compression
  std::uint64_t table_floats = 0;               // The part of `parameters` that is sent as rows.
};

// Both numbers count bytes of all the host's processes. They leave out activations, data and code.
struct MemoryNeed {
  std::uint64_t minimum = 0;  // Minimum number of bytes with which the run can train as asked.
  std::uint64_t peak = 0;     // Estimated bytes if all workers train, with checkpoints.
};
MemoryNeed memory_need(const HostLoad& load);

// The limit of a container counts in both numbers. They are 0 if they are not known.
struct MemoryRoom {
  std::uint64_t free = 0;
  std::uint64_t total = 0;  // All bytes of the host, with swap and without other programs.
};

// Returns an error if the run cannot fit, a warning if it may not, and otherwise an empty text.
Result<std::string> judge_memory(const HostLoad& load, const MemoryRoom& room);

// Workers compute ahead only if their predictions fit beside the peak, which leaves them out.
bool has_room_for_lookahead(const HostLoad& load, const MemoryRoom& room);

}  // namespace paceline::core
