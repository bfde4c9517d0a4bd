#pragma once

#include <chrono>
#include <cmath>
#include <cstdint>
#include <memory>
#include <optional>

#include "paceline/base/time.h"
#include "paceline/core/checkpoint.h"
#include "paceline/core/run_stats.h"

namespace paceline::core {

// How long the coordinator waits before it gives up.
struct Timeouts {
  // Wait for all workers. Then training starts with those that are there.
  Duration start = std::chrono::seconds(60);
  Duration silence = std::chrono::seconds(15);    // Longest silence of a worker.
  Duration hang = std::chrono::seconds(30);       // Longest idle time of a loader. 0: no limit.
  Duration slot = std::chrono::seconds(20);       // Reservation of a lost worker's slot.
  Duration server = std::chrono::seconds(20);     // Longest silence of a server.
  Duration workers = std::chrono::seconds(20);    // Longest time without any worker.
  Duration rejoin = std::chrono::seconds(20);     // The same while a lost machine may come back.
  Duration save = std::chrono::seconds(30);       // Time for the servers to send their shards.
  Duration evaluator = std::chrono::seconds(60);  // A finished run's wait for an absent evaluator.
};

// The run writes a checkpoint whenever one of these intervals has passed. 0 turns an interval off.
struct CheckpointOptions {
  Duration every{};
  std::uint64_t every_samples = 0;
};

// How many machines the first step of a run waits for, and for how long.
struct QuorumOptions {
  std::uint32_t machines = 1;
  Duration timeout = std::chrono::minutes(30);
  Duration grace{};                  // Extra wait for further machines that have joined already.
  double max_round_trip = HUGE_VAL;  // Seconds. A machine with a longer link gets no extra wait.
};

struct RecordingOptions {
  Duration metrics_every = std::chrono::seconds(1);
  bool decisions = true;  // The coordinator writes decisions.jsonl.
};

// A coordinator inherits this from earlier runs and from earlier coordinators of the same run.
struct RunHistory {
  // The checkpoint from which the run goes on, or null to start from the beginning.
  std::shared_ptr<const Checkpoint> resume = {};
  // Number of coordinators that have led this run and died. If the servers still run, they know the
  // run's progress. Otherwise the run goes on from `resume`.
  std::uint64_t term = 0;
  std::optional<RunStats> before = {};  // Statistics that the last coordinator reported.
  std::uint64_t generation = 0;         // Only servers of this generation belong to the run.
  // SampleCounts::applied that an earlier coordinator has reached. It may be a second old.
  std::uint64_t reached = 0;
  bool restores = false;                 // The run has trained, and its servers are new and empty.
  std::optional<double> best_loss = {};  // Test loss of the best model on this host's disk.
};

// Returns the number from which the coordinator of `term` counts its workers' incarnations. Each
// term has its own range, so a new coordinator never reuses a number.
constexpr Incarnation first_incarnation(std::uint64_t term) { return term << 40U; }

}  // namespace paceline::core
