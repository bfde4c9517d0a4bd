#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>

#include "paceline/core/ps/coordinator/decision_log.h"
#include "paceline/core/ps/coordinator/run_state.h"
#include "paceline/core/ps/coordinator/strategy.h"

namespace paceline::core::ps {

// What the calibration has measured.
struct Timings {
  double rate = 0;      // steps that all workers together make in a second; 0: none was made
  double slowest = 0;   // seconds of the slowest worker's step
  double exchange = 0;  // seconds of a push and a pull, when all workers do them at once
  std::uint32_t workers = 0;
};

struct LocalStepChoice {
  std::uint64_t local_steps = 1;
  std::string reason;       // for people
  bool is_limited = false;  // More steps would hide the network, but would leave too few merges.
};
// limit: from max_local_steps(). has_open_rounds: the policy flushes workers if they make local
// steps.
LocalStepChoice choose_local_steps(const Timings& timings, std::uint64_t limit,
                                   bool has_open_rounds, const CoordinatorOptions& options);

// Measures steps and transfers for `sync.local_steps = "auto"`. Before training, each worker
// computes and pushes a gradient that nobody applies. If that was quick it does so again, because
// the first step is cold.
//
// Invariant: the calibration leaves nothing in the run's state but how many rounds and samples each
// worker has had.
class Calibration {
 public:
  Calibration(const CoordinatorOptions& options, Outbox& out, const Roster& roster,
              const Strategy& strategy, DecisionLog& log)
      : options_(options), out_(out), roster_(roster), strategy_(strategy), log_(log) {}

  // `state` must outlive the calibration.
  void begin(RunState& state);
  bool is_running() const { return state_ != nullptr; }

  void take(std::uint32_t server, const protocol::Held& held);
  void take(WorkerId worker, const protocol::Ask& ask);
  void stepped(WorkerId worker, Duration took);
  void left(WorkerId worker);

  // Null: the calibration goes on, or it has ended because every worker has left.
  std::optional<Timings> advance();

 private:
  struct Probe {
    protocol::Lease lease;
    Batch batch;
    ServerSet holders;
    Duration computed{};             // 0: not known yet
    std::optional<Duration> took{};  // from the release until all servers held the push
    bool has_left = false;
  };
  Probe* probe_of(WorkerId worker);
  void release_all();
  protocol::Decide drop_all();
  void publish(protocol::Decide decide);

  const CoordinatorOptions& options_;
  Outbox& out_;
  const Roster& roster_;
  const Strategy& strategy_;
  DecisionLog& log_;
  RunState* state_ = nullptr;
  std::map<WorkerId, Probe> probes_;
  Time since_{};
  bool is_warm_ = false;
};

}  // namespace paceline::core::ps
