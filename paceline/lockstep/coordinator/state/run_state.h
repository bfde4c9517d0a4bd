#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <vector>

#include "paceline/core/engine.h"
#include "paceline/core/gradient_guard.h"
#include "paceline/lockstep/coordinator/membership/liveness.h"
#include "paceline/lockstep/coordinator/state/findings.h"
#include "paceline/lockstep/coordinator/state/links.h"
#include "paceline/lockstep/coordinator/state/metrics.h"
#include "paceline/lockstep/coordinator/state/progress.h"
#include "paceline/lockstep/coordinator/state/step_times.h"
#include "paceline/processing/processor.h"

namespace paceline::lockstep {

using Chooser = std::function<decltype(choose)>;

struct Options {
  std::uint32_t workers = 1;                 // Workers on this host, if `machines` is empty.
  std::vector<core::Machine> machines = {};  // The run's hosts when the coordinator starts.
  std::uint64_t seed = 1;
  std::uint64_t budget = 0;  // Batches until the run stops. With 0 the script decides.
  bool merges = false;       // UserChoices explains the fields that it shares with Options.
  std::optional<std::uint64_t> merge_steps = {};
  bool forces_sharing = false;
  bool must_split = false;
  bool takes_over = true;      // Otherwise the run waits for late workers.
  bool awaits_restart = true;  // The steps wait for a main worker that starts again.
  bool is_exact = false;
  std::optional<Compression> compression = {};
  core::Transport transport = core::Transport::Auto;
  core::Timeouts timeouts = {};
  core::QuorumOptions quorum = {};
  core::CheckpointOptions checkpoints = {};
  core::RecordingOptions recording = {};
  // `resume` is the newest checkpoint, also after the death of a coordinator.
  core::RunHistory history = {};
  Chooser choose = lockstep::choose;  // The simulator forces changes of plan with another one.
};

// A script can add `must_split`. Before the first script has enrolled, only the options count.
UserChoices choices_of(const Options& options, const protocol::Enroll& script = {});

// The parts of a coordinator that outlive a phase of the script.
//
// Most parts get a constant reference. They read the run, change only their own state, and return
// what must happen to the run. They may still send messages and record metrics, since both are
// outputs. Eight types apply the results, and README.md says which of them changes what. If any
// part could change the run, a reader would have to know all parts to predict one of them.
struct RunState {
  RunState(Options given, BufferPool& buffers,
           processing::Processor& kernels = processing::serial_processor())
      : options(std::move(given)), pool(buffers), processor(kernels) {}
  RunState(const RunState&) = delete;  // Its parts refer to each other.

  void move_to(const protocol::Position& position);  // The run has this replica now.
  // Returns null until the worker's link is measured.
  std::optional<Candidate> candidate(WorkerId member, const sync::Batching& batch) const;
  const core::WorkerStats& stats_of(WorkerId worker) const { return stats.workers[worker.value]; }

  Options options;
  BufferPool& pool;
  processing::Processor& processor;
  mutable core::Outbox out;
  mutable Metrics metrics{options.history, out};
  const core::RunStats& stats = metrics.stats();
  core::Machines machines{options.machines, options.workers};
  Progress progress{metrics, options.history};

 private:
  friend class Membership;  // No other part can change the roster.
  Roster roster_{machines};

 public:
  const Roster& roster = roster_;
  Links links{out, pool};
  StepTimes step_times;
  Liveness liveness{*this};
  core::GradientGuard guard{out, metrics.for_alerts()};
  Findings findings{out, metrics};
};

// What one phase of the script trains, and how. Only the Scheduler changes it.
struct Job {
  Job(const protocol::Enroll& first, const RunState& run);

  // Returns the first step before which the script may end, or 0 if it may end anywhere.
  std::uint64_t next_end(const Loop& loop) const {
    return script.last_step > 0 || script.epoch_steps == 0 ? script.last_step : loop.until;
  }
  bool is_at_start(const Progress& progress) const {
    return !progress.has_begun() || progress.step() == script.phase.step;
  }
  Activity activity() const { return planner_input.activity; }
  std::uint64_t round_steps() const { return activity() == Activity::Broadcast ? 0 : plan.steps; }

  const protocol::Enroll script;
  PlannerInput planner_input;
  Plan plan;
};

}  // namespace paceline::lockstep
