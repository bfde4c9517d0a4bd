#pragma once

#include <cstdint>
#include <string>

#include "paceline/base/result.h"

// This is the formula for the memory of a host. docs/explanation/memory.md explains its terms.
namespace paceline::core {

// A worker needs so many bytes without Paceline, in the memory of the host and not of a GPU.
struct OwnMemory {
  std::uint64_t weights = 0;   // It holds them already.
  std::uint64_t training = 0;  // Its gradients and its optimizer's state come when it trains.
};

// This describes what one host does in a run.
struct HostLoad {
  bool is_lockstep = true;
  std::uint64_t parameters = 0;   // So many floats travel.
  std::uint64_t local_steps = 0;  // Lockstep only. With 0 the run chooses.
  std::uint32_t workers = 1;      // This host has so many,
  std::uint32_t all_workers = 1;  // and the run so many.
  std::uint32_t hosts = 1;
  std::uint32_t server_vectors = 0;  // The servers' optimizer keeps so many floats a parameter.
  OwnMemory own = {};
};

// Both numbers count bytes of all the host's processes. They leave out activations, data and code.
struct MemoryNeed {
  std::uint64_t least = 0;  // The run cannot train as it was asked to with less.
  std::uint64_t peak = 0;   // It needs about so much if all workers train, with checkpoints.
};
MemoryNeed memory_need(const HostLoad& load);

// The limit of a container counts in both numbers. They are 0 if they are not known.
struct MemoryRoom {
  std::uint64_t free = 0;
  std::uint64_t total = 0;  // The host has no more, even with swap and without other programs.
};

// Returns an error if the run cannot fit, a warning if it may not, and otherwise an empty text.
Result<std::string> judge_memory(const HostLoad& load, const MemoryRoom& room);

}  // namespace paceline::core
