#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <variant>

#include "paceline/core/leased.h"
#include "paceline/core/ps/coordinator/coordinator.h"
#include "paceline/core/ps/server/replicated_server.h"
#include "paceline/core/ps/worker/cached_model.h"
#include "paceline/core/ps/worker/evaluator.h"
#include "paceline/core/ps/worker/worker.h"
#include "paceline/sim/driver.h"
#include "paceline/sim/ps/script.h"

namespace paceline::sim {

// A worker's simulated compute thread.
struct ComputeThread {
  std::uint32_t serial = 0;  // The end of an earlier computation is ignored.
  bool is_cancelled = false;
  bool is_blocked = false;  // The script does not begin the batch yet.
  Duration batch_takes{};
  std::unique_ptr<core::ps::Trainer> trainer;
  Script* script = nullptr;  // The trainer, if that is a script.
  std::optional<core::Compute> job;
  const Fault* hang = nullptr;  // The thread has been stuck since `hung_since`.
  Time hung_since{};
};

struct Process : ProcessState {
  std::variant<std::monostate, std::unique_ptr<core::Leased<core::ps::Coordinator>>,
               std::unique_ptr<core::ps::ReplicatedServer>, std::unique_ptr<core::ps::Worker>,
               std::unique_ptr<core::ps::Evaluator>>
      role;
  ComputeThread thread;
  std::unique_ptr<core::ps::CachedModel> cached;  // Only for the first worker of a host.

  // Only the checker uses these.
  std::uint64_t generation = 0;  // Of a server or a backup.
  std::uint64_t takeovers = 0;   // Takeovers before a server became its shard's primary.
  Time progressed{};             // Start of the process, or of its last computation.
  Incarnation incarnation = 0;   // From its last Welcome.
  core::GradientComputed made;   // The last push that it computed.
};

}  // namespace paceline::sim
