#pragma once

#include <algorithm>
#include <cstdint>
#include <optional>
#include <vector>

#include "paceline/sim/scenario.h"

namespace paceline::sim {

struct Fault {
  enum class Kind : std::uint8_t {
    Kill,       // Like SIGKILL.
    Pause,      // Like SIGSTOP for `length`. The links stay up.
    BreakLink,  // The link to `peer` breaks once, and is dialled again.
    Twin,       // A second process starts for the same node.
    Stop,       // Like Ctrl+C. A worker says goodbye.
    Hang,       // A worker's loader hangs. When the run interrupts it, this acts as Kill.
  };
  Kind kind = Kind::Kill;
  NodeId node;
  // The fault hits in the middle of the worker's gradient number `step`, counted from 0 over all
  // its processes. Without a step, it hits at the time `at`.
  std::optional<Step> step;
  Time at{};
  // Time until a worker on a timetable comes back. For any other process its agent decides.
  std::optional<Duration> restart_after;
  Duration length{};  // For Pause.
  NodeId peer;        // For BreakLink.
};

struct HostFault {
  enum class Kind : std::uint8_t {
    SwitchOff,  // No link is closed, so the others hear only silence.
    Pause,      // The agent and all its processes freeze for `length`.
    Leave,      // Its agent gets SIGTERM.
    Remove,     // The owner expels it.
    Save,       // The owner asks for a checkpoint.
    Reboot,     // It is switched off, and its machine joins again after `length`.
  };
  Kind kind = Kind::SwitchOff;
  std::optional<Site> site = {};  // Without it, the fault hits the host that leads then.
  Time at{};
  Duration length{};
  bool is_ruthless = false;  // Otherwise it does not happen if it takes the majority for good.
};

// A worker's gradients are multiplied by `factor`, which may be NaN. Steps count as in Fault.
struct BadWorker {
  WorkerId worker;
  Step from = 0;
  Step steps = 1;
  float factor = 1e12F;
  // The gradients are right, but the encoded payloads for server 0 are overwritten. The bytes are
  // those of NaN if `factor` is NaN, and otherwise those of a huge number.
  bool hits_payloads = false;
};

// The workers are scripts (parameter_server/script.h) that behave like this.
struct ScriptOptions {
  std::uint64_t reads_ahead = 0;  // Batches that the loader reads before they are trained.
  // Longest wait of a script with a `for` loop for its loader. One that calls next() waits for
  // ever.
  std::optional<Duration> timeout = {};
  std::uint64_t epochs = 1;
  std::uint64_t max_steps = 0;  // Steps of all scripts together. 0 sets no limit.
  // Own batches after which each worker's script leaves its loop, without telling anybody before.
  std::vector<std::optional<std::uint64_t>> breaks_after = {};
  optim::OptimizerConfig optimizer = {};
  float lr = 0.1F;
  std::uint64_t positions = 1;  // Of a batch, as in core::BatchSplit. An epoch has a multiple.
  bool may_count = false;       // As in core::BatchSplit.
  double fixed_share = 1;       // Of a whole batch's time, which a part of any size costs.
  Duration resize{};            // Extra time of a worker's first pass of each size.
  bool has_position = false;    // Its loader has a state_dict().

  // Returns the first position that no script trains.
  std::uint64_t end(std::uint64_t epoch_size) const {
    return max_steps > 0 ? std::min(max_steps * positions, epochs * epoch_size)
                         : epochs * epoch_size;
  }
};

// What a run on partitioned data must reach in its last steps (invariant 20).
struct Balance {
  static constexpr std::size_t kLastSteps = 40;
  Duration step{};                    // Longest median step.
  std::uint64_t max_regroupings = 0;  // In the whole run. The last steps may have one.
};

// A scenario with the parts that only a checked run (checked_run.h) carries out.
struct TestScenario : Scenario {
  std::vector<TensorShape> tensors;     // Without tensors, the model is one vector.
  std::vector<TensorShape> tables;      // They follow the tensors, and count in `parameter_count`.
  std::optional<ScriptOptions> script;  // Set by run_as_script().
  std::vector<Fault> faults;
  std::vector<HostFault> host_faults;
  std::optional<BadWorker> bad_worker;
  float max_norm = 0;  // Limit to which the workers want each mean clipped, unless it is 0.
  // If true, the faults may be too severe for any run to survive. If false, a run that exits with a
  // code other than 0 breaks invariant 5.
  bool may_fail = false;
  // Set if the run tolerates all faults. A longer time between two updates then breaks
  // invariant 17.
  std::optional<Duration> longest_step;
  std::optional<Balance> balance;

  // After this time no new fault hits a host, and none joins.
  Time hosts_calm_from() const {
    Time calm{};
    for (const HostSpec& host : hosts) calm = std::max(calm, host.joins);
    for (const HostCut& cut : host_cuts) calm = std::max(calm, cut.end);
    for (const HostFault& fault : host_faults) calm = std::max(calm, fault.at + fault.length);
    return calm;
  }

  // A calm run has the same workers from beginning to end. Under bsp its result depends on the seed
  // alone (invariant 4).
  bool is_calm() const {
    const auto matters = [](const Cut& cut) { return cut.from != kEvaluator; };
    return !script && !bad_worker && faults.empty() && departures.empty() && start_at.empty() &&
           hosts.empty() && std::ranges::none_of(cuts, matters);
  }
};

}  // namespace paceline::sim
