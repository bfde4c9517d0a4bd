#pragma once

#include <optional>

#include "paceline/cluster/consensus.h"
#include "paceline/cluster/minority_watch.h"
#include "paceline/cluster/termination.h"
#include "paceline/cluster/workers.h"

namespace paceline::cluster {

// A host that simply exits may take a shard, the newest model or the majority's last vote with it.
// A host that waits for the others may never exit. So a host first hands over or saves what it has,
// within deadlines.
//
// Ending decides when this host's agent exits, and with which code. The run may be over, the host
// may leave a run that goes on, or it may have waited too long for a leader.
//
// Invariants:
//   (1) after a signal every wait has a deadline, and a second Ctrl+C ends the agent at once. The
//       exception is the main script after Ctrl+C, which takes as long as it would alone;
//   (2) a host that leaves first hands over its shards, the lead and its vote;
//   (3) a host that gives up on the others first saves its cached model, and the optimizer's state
//   if it reaches all servers.
class Ending {
 public:
  Ending(Parts parts, Consensus& consensus, Workers& workers, MinorityWatch& minority)
      : parts_(parts), consensus_(consensus), workers_(workers), minority_(minority) {}

  void take(const Signalled& signalled);
  void take(const Termination& termination);
  void advance();  // Emits the Exit in the end.
  void add_to(HostReport& report) const;

  bool is_leaving() const { return leave_.has_value(); }
  bool is_closing() const { return close_.has_value(); }  // Only the last waits are left.
  bool has_exited() const { return has_exited_; }

 private:
  struct Leave {
    ExitCode exit_code = ExitCode::Ok;
    Time since{};
    Time drained_by{};
  };
  struct Close {
    Exit exit;
    Time since{};
    RunEnd end = {};         // The end as this host's scripts see it.
    bool announces = false;  // The other hosts must learn of the end.
    bool awaits_cache = false;
    bool has_said_waiting = false;

    // The main script may run its handler for Ctrl+C or SIGTERM.
    bool awaits_handler() const { return is_stop_request(end.exit_code) && !end.is_forced; }
  };

  void force_exit();
  void watch_leader();
  void save_servers_if_in_reach();
  void consider_leaving();
  void begin_to_leave(ExitCode exit_code, const std::string& why, bool drains);
  void leave();
  void give_up(Exit exit, const std::string& why);
  void follow_end(const RunEnd& end);
  void close(Close close);
  bool has_told_the_others();
  bool awaits_main_script();
  bool awaits_partition_holders();
  bool is_script_cut_short() const;
  bool has_main_worker() const;
  void exit();

  Parts parts_;
  Consensus& consensus_;
  Workers& workers_;
  MinorityWatch& minority_;
  std::optional<RunEnd> signal_;
  Time signalled_{};
  std::optional<Time> terminated_;  // Time of the first signal other than Ctrl+C.
  bool has_said_alone_ = false;
  std::optional<Time> idle_since_;  // Start of the time without local workers.
  bool has_said_idle_ = false;
  std::optional<Leave> leave_;
  std::optional<Close> close_;
  bool has_exited_ = false;
};

}  // namespace paceline::cluster
