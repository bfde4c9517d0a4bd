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

// This stands for a worker's compute thread.
struct ComputeThread {
  std::uint32_t serial = 0;  // The end of an earlier computation is ignored.
  bool is_cancelled = false;
  bool is_blocked = false;  // The script does not begin the batch yet.
  Duration batch_takes{};
  std::unique_ptr<core::ps::Trainer> trainer;
  Script* script = nullptr;  // It points to the trainer if that is a script.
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
  std::unique_ptr<core::ps::CachedModel> cached;  // The first worker of a host has one.

  // Only the Audit uses these.
  std::uint64_t generation = 0;  // A server or a backup belongs to this one.
  std::uint64_t takeovers = 0;   // A server is its shard's primary after so many.
  Time progressed{};             // The process started, or began its last computation, then.
  Incarnation incarnation = 0;   // Its last Welcome had this one.
  core::GradientComputed made;   // It computed this push last.
};

}  // namespace paceline::sim
