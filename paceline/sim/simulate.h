#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/core/gradient_source.h"
#include "paceline/core/io.h"
#include "paceline/core/run_stats.h"
#include "paceline/sim/scenario.h"
#include "paceline/sync/policy.h"

namespace paceline::sim {

struct ProcessEnd {
  NodeId node;
  std::uint64_t process_id = 0;
  int exit_code = 0;  // -9 for a killed process.
  std::string why;
  Time at{};
  bool operator==(const ProcessEnd&) const = default;
};

struct SimResult {
  std::string failure;  // The first broken invariant, if there is one.
  // The first error of the gradient source or the evaluation. An unchecked run stops there. A
  // checked run continues, as a live one does.
  std::string error;
  // Why an unchecked run was given up: it was stuck, or reached Scenario::limit.
  std::string endless;
  std::uint64_t hash = 0;    // Hash of all events, equal for equal scenarios.
  std::uint64_t events = 0;  // counts messages, timers and computations
  Time ended{};              // Virtual time.

  bool is_forked = false;  // Each of two hosts has gone on alone.
  int exit_code = -1;      // The run's exit code, or -1 if the run was cut.
  std::string why;
  // Bytes are multiplied by Scenario::payload_scale. A run that was cut includes its open waits.
  core::RunStats stats;
  std::vector<std::string> decisions;  // The lines of decisions.jsonl, in a checked run.
  std::vector<std::string> log;        // "1.234567 host-0 worker 2/5: ..."
  std::vector<ProcessEnd> ends;        // In order of time.
  std::vector<float> parameters;       // As saved at the run's end.

  double server_queue_seconds = 0;        // Mean wait of a push for its server.
  std::vector<double> server_busy_share;  // Share of the run for which each server was busy.

  std::uint64_t link_breaks = 0;
  std::uint64_t lost_messages = 0;
  std::uint64_t torn_checkpoints = 0;
  std::uint64_t regroupings = 0;     // Changes of the groups while a checked run trains.
  std::uint64_t passes_ahead = 0;    // Those of a checked run that began before their release.
  std::uint64_t merged_updates = 0;  // Updates of several pushes that have waited for the servers.
  // Sizes of the parts that each worker's script has computed in a checked run.
  std::map<WorkerId, std::set<std::uint64_t>> part_sizes;
  // Counts of the paths that a checked run with tables has taken, such as "partial pulls".
  std::map<std::string, std::uint64_t> table_paths;
  bool operator==(const SimResult&) const = default;
};

// An observer hears of each step of a worker as it happens. Times count from the first release.
class Observer {
 public:
  virtual ~Observer() = default;
  virtual void released(const PushId&, Time) {}  // The worker may make this push.
  // The coordinator knows that every server has the push.
  virtual void pushed(const PushId&, Time) {}
  virtual void updated(std::span<const PushId>, Time) {}  // These pushes make the next version.
};

// A Tap is called after each step of the coordinator, with the step's input and outputs.
using Tap =
    std::function<void(Time now, const core::Input&, const core::Outputs&, const core::RunStats&)>;

// Pointers outlive the run.
struct SimOptions {
  core::GradientSource* source = nullptr;  // The default is a Quadratic.
  core::Evaluation* evaluation = nullptr;  // The default is Quadratic::accuracy().
  bool keep_log = false;                   // A checked run logs every message too.
  // Replaces Scenario::policy. The SyncChecker does not check it.
  std::function<std::unique_ptr<sync::SyncPolicy>()> policy;
  std::function<void(std::string_view)> decisions;  // Gets each line of decisions.jsonl.
  Observer* observer = nullptr;
  Tap tap;
  std::function<void(const core::Save&)> saved;  // Gets each checkpoint.
  std::function<void(double share)> progress;    // Gets the share of the run that is done.
};

// Runs the roles of the parameter server on virtual time. The run is unchecked: it has no hash and
// encodes no messages, and its memory does not grow with its length. tests/sim has the checked
// runs.
SimResult simulate(Scenario scenario, const SimOptions& options = {});

}  // namespace paceline::sim
