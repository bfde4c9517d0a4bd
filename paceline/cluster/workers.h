#pragma once

#include <map>
#include <optional>
#include <string>
#include <vector>

#include "paceline/cluster/parts.h"
#include "paceline/cluster/restarts.h"

namespace paceline::cluster {

// The run's end if the main script is lost, and no other script can do its last work.
RunEnd end_without_main_script();

// Workers supervises this host's workers, and the evaluator while this host leads. It restarts them
// without asking the leader, and notes how the main script ends.
//
// Invariant: no change of the map restarts a worker.
class Workers {
 public:
  explicit Workers(Parts parts) : parts_(parts) {}

  // Starts and restarts processes as the map says. `may_start` is false while the run is not ready
  // for workers, and while this host leaves.
  void match(const ClusterMap& map, bool leads, bool may_start);
  void add_to(HostReport& report) const;
  void start_anew();

  void tell_all(const Command& command);
  void save_cache();          // One worker writes the newest model that it can get.
  bool have_stopped() const;  // No worker takes part in the run any more.
  // Once no worker will run again, this returns the exit code that their ends call for.
  std::optional<ExitCode> outcome() const;
  const Child* main_script() const;                     // Null unless it runs on this host now.
  std::vector<const Child*> partition_holders() const;  // The other scripts that still run.
  bool has_main_script_ended_well() const {
    return script_end_ && script_end_->end.exit_code == ExitCode::Ok;
  }
  // The main script has failed after its training.
  const std::optional<std::string>& late_failure() const { return late_failure_; }
  // Another script on partitioned data has failed after the training.
  const std::optional<std::string>& holder_failure() const { return holder_failure_; }
  // The first failures of the other scripts.
  const std::vector<ScriptFailure>& script_failures() const { return script_failures_; }
  // A coordinator has told a worker that the run is over.
  const std::optional<RunEnd>& heard_end() const { return heard_end_; }

 private:
  struct Slot {
    Restarts restarts;
    WorkerReport report;
    Time due{};  // Time of the restart.
    bool has_trained = false;
    bool has_done_well = false;
    bool is_refused = false;
  };
  struct ScriptEnd {
    NodeId node;
    RunEnd end;
  };

  void keep(const ClusterMap& map, const Spawn& spawn, bool may_start);
  bool has_turn(const ClusterMap& map, const Spawn& spawn);
  void advise_main_first(const ClusterMap& map, const Child& child);
  void listen(Slot& slot, const Child& child);
  void note_failure(const ClusterMap& map, const Slot& slot, const Child& child);
  void on_exit(const ClusterMap& map, Slot& slot, const Child& child, bool may_start);
  bool ends_the_run(const ClusterMap& map, const Slot& slot, const Child& child);
  std::optional<Time> restart_time(Slot& slot, const Child& child) const;
  bool is_main_script(const Child& child) const {
    return parts_.options.is_script && child.is_main;
  }

  Parts parts_;
  std::map<NodeId, Slot> slots_;
  std::optional<ScriptEnd> script_end_;
  std::optional<std::string> late_failure_;
  std::optional<std::string> holder_failure_;
  std::vector<ScriptFailure> script_failures_;
  std::optional<RunEnd> heard_end_;
  bool has_reached_loop_ = false;  // A script on this host has.
  bool has_said_waiting_ = false;
  bool has_advised_ = false;
};

}  // namespace paceline::cluster
