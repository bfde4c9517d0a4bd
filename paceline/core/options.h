#pragma once

#include <chrono>
#include <cstdint>
#include <memory>
#include <optional>

#include "paceline/base/time.h"
#include "paceline/core/checkpoint.h"
#include "paceline/core/run_stats.h"

namespace paceline::core {

// These are the times that the coordinator waits before it gives up.
struct Timeouts {
  // After this time, training starts with the workers that are there.
  Duration start = std::chrono::seconds(60);
  Duration silence = std::chrono::seconds(15);  // The run goes on without a silent worker.
  Duration hang = std::chrono::seconds(30);     // A loader may be idle this long, or 0: for ever.
  Duration slot = std::chrono::seconds(20);     // A lost worker's slot stays reserved this long.
  Duration server = std::chrono::seconds(20);   // A server may be silent this long.
  Duration workers = std::chrono::seconds(20);  // The run may have no worker this long.
  Duration save = std::chrono::seconds(30);     // The servers have this long to send their shards.
  Duration evaluator = std::chrono::seconds(60);  // A finished run waits for an absent evaluator.
};

// The run writes a checkpoint whenever one of these intervals has passed. 0 turns an interval off.
struct CheckpointOptions {
  Duration every{};
  std::uint64_t every_samples = 0;
};

// The first step of a run waits for this many machines, but no longer than the timeout.
struct QuorumOptions {
  std::uint32_t machines = 1;
  Duration timeout = std::chrono::minutes(30);
  Duration grace{};  // It also waits this long for further machines that have joined already.
};

struct RecordingOptions {
  Duration metrics_every = std::chrono::seconds(1);
  bool decisions = true;  // The coordinator writes decisions.jsonl.
};

// A coordinator inherits this from earlier runs and from earlier coordinators of the same run.
struct RunHistory {
  // The run goes on from this checkpoint. If it is null, the run starts from the beginning.
  std::shared_ptr<const Checkpoint> resume = {};
  // So many coordinators have led this run and died. If the servers still run, they know the run's
  // progress. Otherwise the run goes on from `resume`.
  std::uint64_t term = 0;
  std::optional<RunStats> before = {};  // The last coordinator reported these statistics.
  std::uint64_t generation = 0;         // Only servers of this generation belong to the run.
};

// The coordinator of this term numbers incarnations after this one. Earlier terms stay below it.
constexpr Incarnation first_incarnation(std::uint64_t term) { return term << 40U; }

}  // namespace paceline::core
