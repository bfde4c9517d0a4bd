#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <utility>
#include <vector>

#include "paceline/lockstep/coordinator/coordinator.h"
#include "paceline/sim/simulate.h"
#include "tests/sim/scenario.h"

namespace paceline::sim::lockstep {

// One worker computes wrong gradients.
struct Garbage {
  std::uint32_t worker = 0;
  std::uint64_t from = 0;   // Steps of its process before the corruption begins.
  std::uint64_t steps = 1;  // Number of steps with corrupt gradients.
  float value = 1e9F;
  bool is_after_exchange = false;
};

// One process of a worker hangs, in its first step at or after the given step.
struct Hang {
  std::uint32_t worker = 0;
  std::uint64_t step = 0;
  bool is_busy = false;       // Its loader spins.
  bool gives_replica = true;  // Otherwise it holds Python's lock.
};

// What makes the passes of real scripts unequal. Times are in steps of the worker itself.
struct Effort {
  double cold = 0;          // Extra time of a process's first pass.
  double per_pass = 0;      // Share of a micro-batch's time that even its smallest slice takes.
  double spread = 0;        // Standard deviation of the logarithm of a micro-batch's cost.
  double evaluation = 0;    // Time of a validation. In a script's own loop, all workers validate.
  double audit_pass = 1;    // Time of an audit pass, relative to a real pass.
  std::uint64_t dummy = 0;  // Positions in the pass of a worker without a part.
};

// All workers run this script.
struct Program {
  std::uint64_t global_batch = 32;  // As in protocol::Enroll, like the next two fields.
  std::uint64_t min_part = 1;
  std::uint64_t grain = 1;
  std::uint64_t steps = 100;      // The script's steps, unless it leaves its epochs early.
  std::uint64_t epoch_steps = 0;  // With 0 the script has no loader.
  bool names_last_step = true;    // Otherwise the run does not know when the script ends.
  // Steps after which the script leaves each epoch. 0: never.
  std::uint64_t breaks_after = 0;
  bool breaks_in_step = false;    // It takes the next batch first.
  std::uint32_t exchanges = 1;    // Backward passes in a step.
  std::uint64_t skips_every = 0;  // Period of the steps without a backward pass.
  bool skips_alone = false;       // Only one worker skips, instead of all.
  // A worker whose script raises an error, and the earliest step in which it does.
  std::optional<std::pair<std::uint32_t, std::uint64_t>> fails = {};
  std::optional<Garbage> garbage = {};
  std::uint64_t spike_every = 0;  // Period of the positions that add `spike` to the gradient.
  float spike = 1;
  std::optional<Hang> hang = {};
  // Pause of one worker's loader before every seventh step. That is not a hang.
  Duration slow_load{};
  bool is_slow_load_busy = false;
  Duration validation{};                // Time that the main script takes after each epoch.
  Duration copy{};                      // Time for a copy of the model.
  Duration resize{};                    // Extra time of the first pass of each size.
  std::size_t static_sizes = SIZE_MAX;  // Sizes after which new ones take no extra time.
  bool counts = true;                   // The model counts how often it has seen each position.
  std::uint64_t padding = 0;            // Further floats in the model.
  // The script can be audited, and finds that parts must be multiples of this. 0: no audit.
  std::uint64_t multiple = 0;
  bool sets_seed = false;             // All workers begin with the same weights.
  std::uint64_t validates_every = 0;  // Steps between two validations inside an epoch. 0: none.
  std::uint64_t main_stops_at = 0;    // The main script ends after its validation at this step.
  bool can_add_dry_runs = false;      // As in protocol::Auditing.
  std::optional<std::uint64_t> parts_differ_from = {};  // First step whose parts do not add up.
  float rounding = 0;  // Relative change of a gradient with the batch's size, as on a GPU.
  Effort effort = {};
  bool has_single_samples = false;  // A step accumulates batches of one sample.
  bool may_count = false;           // As in protocol::Auditing.
  bool computes_in_bfloat16 = false;
  Duration packing{};  // Time of the copies in each step that exchanges gradients.

  double work(protocol::Range positions) const;  // Relative to an average batch.

  bool skips(std::uint64_t step, std::uint32_t worker, std::uint32_t workers) const {
    if (skips_every == 0 || (step + 1) % skips_every != 0) return false;
    return !skips_alone || step / skips_every % workers == worker;
  }
};

// The script begins another phase before this epoch.
struct SecondPhase {
  std::uint64_t epoch = 1;
  bool is_new_training = false;  // Otherwise it unfreezes a layer.
};

struct Setup {
  // The run uses the seed, the speeds, the network, the hosts and the faults. Each worker has a
  // speed, and each of its processes needs `start_at` to start. A Stop of the coordinator is Ctrl+C
  // on the first host. With `restart_after`, somebody then resumes the run from its checkpoint.
  TestScenario cluster;
  paceline::lockstep::Options run;  // The first host has `run.workers` workers.
  Program program;
  std::vector<std::uint64_t> capacities;  // Without them, each worker can compute a whole batch.
  std::optional<SecondPhase> second_phase = {};
  Ratio collective_faults = {};  // As in Collectives.
  Duration group_forming{};      // From the arrival of its last member.
  std::function<void(NodeId from, core::Send&)> corrupt = {};  // May change each message.
};

struct Outcome : SimResult {
  std::size_t groups = 0;                   // Groups that a script has begun to form.
  std::optional<protocol::Position> saved;  // Position of the last checkpoint.
  double seconds = 0;                 // from the begin of the first step to the last one's end
  std::vector<std::uint64_t> steps;   // [workers] Steps that each script has made.
  std::vector<std::uint64_t> shares;  // [workers] Division of the last step.
  std::vector<Time> reached;          // [steps + 1] Time at which the run had made that many steps.
  std::vector<std::pair<Site, Time>> steps_ended;  // Place and time of each trained step.
};

}  // namespace paceline::sim::lockstep
