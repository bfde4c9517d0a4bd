#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <variant>

#include "paceline/core/clock.h"
#include "paceline/core/leased.h"
#include "paceline/parameter_server/coordinator/coordinator.h"
#include "paceline/parameter_server/server/server.h"
#include "paceline/parameter_server/worker/evaluator.h"
#include "paceline/parameter_server/worker/worker.h"
#include "paceline/sim/driver.h"

namespace paceline::sim {

// A worker's simulated compute thread.
struct ComputeThread {
  std::uint32_t serial = 0;  // The end of an earlier computation is ignored.
  bool is_cancelled = false;
  Time began{};
  StepTime step;
  Duration batch_takes{};  // Without stalls.
  std::unique_ptr<parameter_server::Trainer> trainer;
  std::optional<core::Compute> job;
};

struct Process : ProcessState {
  std::variant<std::monostate, std::unique_ptr<core::Leased<parameter_server::Coordinator>>,
               std::unique_ptr<parameter_server::Server>, std::unique_ptr<parameter_server::Worker>,
               std::unique_ptr<parameter_server::Evaluator>>
      role;
  core::Clock clock;  // A coordinator has its own, inside Leased.
  ComputeThread thread;
};

}  // namespace paceline::sim
