#include "paceline/cluster/termination.h"

#include <chrono>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/cluster/hosts.h"

namespace paceline::cluster {
namespace {

constexpr Duration kEndGrace = std::chrono::seconds(2);
// Time for the scripts to clean up. Ending gives the main script more.
constexpr Duration kLastWork = std::chrono::seconds(10);

Code code_of(int exit_code) {
  if (exit_code == to_int(ExitCode::BadData)) return Code::Corruption;
  return exit_code == to_int(ExitCode::Refused) ? Code::Refused : Code::Unavailable;
}

Error lost_on_this_host(NodeId node, const std::string& cause) {
  return {Code::Unavailable,
          cat(to_string(node), " on this host is lost: ", cause,
              node.role == Role::Server ? "; no run goes on without the shard it held" : "")};
}

Termination make_termination(const ClusterMap& map, RunEnd end, std::string why_no_model) {
  if (map.stage == Stage::New) why_no_model = "training had not begun";
  end.why = end.why.substr(0, kMaxReportText);
  Exit exit{.exit_code = end.exit_code, .why_no_model = std::move(why_no_model), .has_led = true};
  return {std::move(end), std::move(exit)};
}

}  // namespace

Termination termination_after(const ClusterMap& map, const std::optional<RunEnd>& stopping,
                              const Child& coordinator, const std::optional<Loss>& lost_server,
                              const Options& options) {
  const ChildEnded& ended = *coordinator.ended;
  const bool is_asked = stopping && is_stop_request(stopping->exit_code);
  const bool is_final = coordinator.saved && coordinator.saved->is_complete && ended.signal != 0;
  RunEnd end{ExitCode::Ok, coordinator.stop ? coordinator.stop->why : "the run has ended"};
  std::optional<Error> error;
  std::optional<NodeId> culprit;
  const bool is_complete = coordinator.has_ended_well() || (is_final && !is_asked);
  if (is_complete) {
    // A stop request that comes after the last step changes nothing, but a script's failure does.
    if (stopping && is_failure(stopping->exit_code)) error = {Code::Unavailable, stopping->why};
  } else if (ended.exit_code == to_int(ExitCode::Terminated)) {
    end.exit_code = ExitCode::Terminated;
  } else if (is_asked) {
    end = *stopping;
  } else if (lost_server && ended.exit_code == to_int(ExitCode::Failed)) {
    culprit = lost_server->node;
    error = lost_on_this_host(*culprit, lost_server->death.cause);
  } else if (coordinator.stop) {
    error = {code_of(ended.exit_code), coordinator.stop->why};
  } else {
    culprit = kCoordinator;
    error = lost_on_this_host(*culprit, ended.cause);
  }
  if (error) {
    const bool is_bug = ended.exit_code == to_int(ExitCode::Bug);
    end = {is_bug ? ExitCode::Bug : exit_code_of(*error), error->what};
  }
  if (coordinator.saved) end.model_folder = coordinator.saved->folder;
  Termination termination =
      make_termination(map, std::move(end),
                       lost_server ? "a server is lost with its part of it"
                                   : "the coordinator ended before it was saved");
  termination.exit.revokes_final = is_complete && error;
  termination.exit.error = std::move(error);
  termination.exit.culprit = culprit;
  termination.exit.grace = options.is_script && is_asked ? kLastWork : kEndGrace;
  return termination;
}

Termination failure_termination(const ClusterMap& map, Error error, std::optional<NodeId> culprit) {
  Termination termination = make_termination(map, {exit_code_of(error), error.what},
                                             "the coordinator ended before it was saved");
  termination.exit.error = std::move(error);
  termination.exit.culprit = culprit;
  return termination;
}

Termination forced_termination(const ClusterMap& map, const RunEnd& end) {
  Termination termination = make_termination(map, end, "the run was ended before it was saved");
  termination.end.is_forced = true;
  if (is_failure(end.exit_code)) termination.exit.error = {code_of(to_int(end.exit_code)), end.why};
  return termination;
}

Exit follower_exit(const ClusterMap& map, HostId self, const RunEnd& end) {
  Exit exit{.why_no_model = cat(name_of(map, map.leader), " led the run at its end, and saves it"),
            .grace = kLastWork};
  if (is_failure(end.exit_code)) {
    exit.exit_code = ExitCode::Failed;
    exit.error = {Code::Unavailable, cat("the run has failed: ", end.why)};
  }
  if (self == kFirstHost) exit.exit_code = end.exit_code;
  if (map.leader != self && (!end.model_folder.empty() || end.exit_code == ExitCode::Ok)) {
    exit.remote_model = cat(end.model_folder.empty() ? "the run's folder" : end.model_folder,
                            " on ", name_of(map, map.leader));
  }
  return exit;
}

}  // namespace paceline::cluster
