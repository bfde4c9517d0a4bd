#include "paceline/cluster/ending.h"

#include <algorithm>
#include <chrono>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/cluster/eviction.h"
#include "paceline/cluster/hosts.h"

namespace paceline::cluster {
namespace {

constexpr Duration kSameSignal = std::chrono::milliseconds(500);  // One Ctrl+C may arrive twice.
constexpr Duration kScriptGrace = std::chrono::seconds(10);       // Time for a worker to leave.
constexpr Duration kWritingCache = std::chrono::minutes(2);  // The same if it writes its model.
constexpr Duration kQuietWait = std::chrono::seconds(2);     // Time in which most scripts exit.

}  // namespace

// ---- signals ----

void Ending::take(const Signalled& signalled) {
  const Time now = parts_.turn.now;
  const std::optional<RunEnd>& stopping = consensus_.committed().stopping;
  const bool is_owner = parts_.self == kFirstHost || consensus_.is_leader();
  const bool is_asked = signal_ || (is_owner && stopping && is_stop_request(stopping->exit_code));
  // A second Ctrl+C ends the agent at once. A repeated SIGTERM of a service manager does not.
  if (signalled.exit_code != ExitCode::Interrupted) {
    terminated_ = terminated_.value_or(now);
    if (is_asked || (close_ && close_->awaits_handler())) return;
  }
  if (signal_ && now - signalled_ <= kSameSignal) return;
  if (!signal_) signal_ = is_asked ? *stopping : RunEnd{signalled.exit_code, signalled.why};
  signalled_ = now;
  if (is_asked || close_) force_exit();
}

void Ending::force_exit() {
  const ClusterMap& map = consensus_.committed();
  if (!close_ && consensus_.is_leader() && (map.stopping || parts_.self == kFirstHost)) {
    take(forced_termination(map, *signal_));
  } else if (!close_) {
    close_ = {{.exit_code = signal_->exit_code, .why_no_model = "this machine has left at once"}};
  }
  has_told_the_others();
  close_->exit.grace = {};
  const bool kills_script =
      workers_.main_script() != nullptr || !workers_.partition_holders().empty();
  if (close_->exit.exit_code == ExitCode::Ok && kills_script)
    close_->exit.exit_code = signal_->exit_code;
  exit();
}

void Ending::add_to(HostReport& report) const {
  report.stop = signal_;
  report.is_leaving = is_leaving();
}

void Ending::advance() {
  if (has_exited_) return;
  const std::optional<RunEnd>& ended = consensus_.latest().ended;
  if (!close_ && ended) follow_end(*ended);
  if (!close_) watch_leader();
  if (!close_ && !leave_) consider_leaving();
  if (!close_ && leave_) leave();
  if (!close_ || !has_told_the_others()) return;
  const bool awaits_cache = close_->awaits_cache && !workers_.have_stopped() &&
                            !parts_.turn.has_come(close_->since + kWritingCache);
  if (!awaits_cache && !awaits_main_script() && !awaits_partition_holders()) exit();
}

// ---- without a leader ----

void Ending::watch_leader() {
  const Options& options = parts_.options;
  Turn& turn = parts_.turn;
  if (!minority_.is_alone()) {
    if (std::exchange(has_said_alone_, false)) turn.notify("this machine trains on");
    return;
  }
  if (leave_) return;
  if (!consensus_.is_leader() && workers_.heard_end()) return follow_end(*workers_.heard_end());
  if (signal_ && minority_.has_been_alone(2 * options.election_timeout)) {
    turn.notify(cat("stopping: ", signal_->why, "; the other machines cannot be reached"));
    return give_up({.exit_code = signal_->exit_code}, signal_->why);
  }
  const std::optional<Outage>& outage = minority_.outage();
  if (outage && !std::exchange(has_said_alone_, true)) {
    workers_.save_cache();
    turn.notify(cat("warning: ", outage->cause, ". ", outage->advice));
  }
  if (const std::optional<Error> error = minority_.timeout_error()) {
    // This host has not failed, and a scheduler should start it again.
    const ExitCode code = options.is_scheduled ? ExitCode::Terminated : ExitCode::Failed;
    give_up({.exit_code = code, .error = error}, "the run cannot be reached");
  }
}

// A worker that is told to stop saves only its own weights. It would wait for a silent server.
void Ending::save_servers_if_in_reach() {
  const ClusterMap& map = consensus_.committed();
  const auto is_heard = [&](HostId host) { return minority_.hears(host); };
  if (map.engine == core::Engine::ParameterServer && std::ranges::all_of(map.shards, is_heard))
    workers_.save_cache();
}

void Ending::give_up(Exit exit, const std::string& why) {
  parts_.children.dismiss(kCoordinator);
  core::StopRequested stop{.exit_code = exit.exit_code, .why = why, .saves_cache = true};
  if (signal_) stop.run_exit_code = exit.exit_code;  // The main script's handler then runs.
  save_servers_if_in_reach();
  workers_.tell_all(stop);
  exit.is_cut_off = true;
  exit.why_no_model = "the other machines could not be reached";
  exit.has_led = consensus_.committed().leader == parts_.self;
  exit.grace = kScriptGrace;
  close_ = {.exit = std::move(exit),
            .since = parts_.turn.now,
            .end = signal_.value_or(RunEnd{}),
            .awaits_cache = true};
}

// ---- leaving a run that goes on ----

void Ending::consider_leaving() {
  Turn& turn = parts_.turn;
  const ClusterMap& map = consensus_.committed();
  const Host* const self = map.find(parts_.self);
  if (self == nullptr || self->presence == Presence::Expelled) {
    turn.notify("the run's owner has removed this machine");
    return begin_to_leave(ExitCode::Failed, "the run's owner has removed this machine", false);
  }
  // The run needs this host until it has saved its model.
  if (map.stopping) return;
  const Options& options = parts_.options;
  if (parts_.self == kFirstHost && (!signal_ || is_stop_by_owner(*signal_, map, options))) return;
  if (consensus_.is_leader() && successor_of(map, parts_.self) == nullptr) return;
  if (signal_) {
    const bool may_be_cancelled =
        may_be_eviction(*signal_, options) && !turn.has_come(signalled_ + options.election_timeout);
    if (may_be_cancelled) return;
    turn.notify("this machine leaves the run");
    return begin_to_leave(signal_->exit_code, "this machine leaves", true);
  }
  const std::optional<ExitCode> outcome = workers_.outcome();
  // After the run has dismissed its workers, it may still save and evaluate for a long time.
  if (!outcome || workers_.heard_end()) return idle_since_.reset();
  // The main script usually ends at about the same time, and may need this host's shards.
  idle_since_ = idle_since_.value_or(turn.now);
  const bool waits = outcome == ExitCode::Ok || has_main_worker();
  if (waits && !turn.has_come(*idle_since_ + kScriptGrace)) return;
  // The exit code 0 would come too early, because the main script may yet be lost before it saves.
  if (outcome == ExitCode::Ok && options.is_script && map.stage != Stage::New) {
    if (!std::exchange(has_said_idle_, true))
      turn.notify("this machine's scripts have ended. It waits for the end of the run");
    return;
  }
  turn.notify(
      outcome == ExitCode::Ok
          ? "this machine leaves the run, because its workers have finished"
          : "this machine leaves the run, because it has no workers left; their logs say why");
  begin_to_leave(*outcome, "this machine has no workers left", false);
}

void Ending::begin_to_leave(ExitCode exit_code, const std::string& why, bool drains) {
  const Time now = parts_.turn.now;
  // The other hosts may be leaving or gone too. This host would then have the only model, so its
  // workers save it.
  const bool saves = drains && (consensus_.is_leader() || minority_.is_alone());
  if (drains && minority_.is_alone()) save_servers_if_in_reach();
  leave_ = {exit_code, now, now + (saves ? kWritingCache : kScriptGrace)};
  workers_.tell_all(core::StopRequested{exit_code, why, drains, saves});
}

void Ending::leave() {
  Turn& turn = parts_.turn;
  const Options& options = parts_.options;
  const ClusterMap& map = consensus_.committed();
  if (!workers_.have_stopped() && !turn.has_come(leave_->drained_by)) return;
  const Host* const self = map.find(parts_.self);
  const bool is_out = self == nullptr || self->presence == Presence::Expelled;
  const bool is_late = minority_.has_been_alone(2 * options.election_timeout) ||
                       turn.has_come(leave_->since + options.server_timeout);
  // New servers get their model from the leader's checkpoint.
  const bool has_model =
      holds_a_shard(map, parts_.self) || (consensus_.is_leader() && map.stage == Stage::Restoring);
  const bool is_needed = !is_out && (self->presence == Presence::Active || has_model);
  if (is_needed && !is_late) return;
  if (consensus_.is_leader()) {
    const bool must_save = !is_out && (map.stopping || !successor_of(map, parts_.self));
    if ((must_save || !consensus_.may_propose()) && !is_late) return;
    parts_.children.dismiss(kCoordinator);
    consensus_.resign(turn.now);
  }
  // An expelled host may not hear that the map without its vote is committed.
  const Host* const voter = (is_out ? consensus_.latest() : map).find(parts_.self);
  if (voter != nullptr && voter->votes && !is_late) return;
  close_ = {.exit = {.exit_code = leave_->exit_code,
                     .why_no_model = "this machine has left the run",
                     .grace = kScriptGrace,
                     .is_cut_off = is_needed && minority_.is_alone()},
            .since = turn.now,
            .end = signal_.value_or(RunEnd{})};
}

// ---- the end of the run ----

void Ending::take(const Termination& termination) {
  if (close_) return;
  parts_.children.dismiss(kCoordinator);
  close({.exit = termination.exit, .end = termination.end, .announces = true});
}

void Ending::follow_end(const RunEnd& end) {
  Exit exit = follower_exit(consensus_.latest(), parts_.self, end);
  const bool is_stopped = is_stop_request(end.exit_code);
  if (parts_.self == kFirstHost) {
    parts_.turn.notify(cat("the run has ", is_stopped ? "stopped" : "ended", " on ",
                           name_of(consensus_.latest(), consensus_.latest().leader)));
  } else if (signal_ || (leave_ && leave_->exit_code != ExitCode::Ok)) {
    exit.exit_code = signal_ ? signal_->exit_code : leave_->exit_code;
    exit.error.reset();
  } else if (!exit.error) {
    parts_.turn.notify(is_stopped ? cat("the run has stopped: ", end.why) : "the run has ended");
  }
  if (const ClusterMap& map = consensus_.latest(); !end.model_folder.empty())
    parts_.turn.notify(
        cat("the model is on ", name_of(map, map.leader), ", in ", end.model_folder));
  close({.exit = std::move(exit), .end = end});
}

// The coordinator's last message may never arrive, so the workers also hear from their agent how
// the run has ended. A script acts on that, after Ctrl+C for example.
void Ending::close(Close close) {
  const bool sees_the_end = !parts_.options.is_script || has_main_worker();
  close.exit.has_finished = close.end.exit_code == ExitCode::Ok && sees_the_end;
  close.since = parts_.turn.now;
  close_ = std::move(close);
  const RunEnd& end = close_->end;
  for (const NodeId node : parts_.children.nodes()) {
    core::StopRequested stop{ExitCode::Ok, end.why};
    if (node.role == Role::Worker) stop.run_exit_code = end.exit_code;
    parts_.children.tell(node, std::move(stop));
  }
}

// A host that misses the end would wait for hours, or take over a run that is finished.
bool Ending::has_told_the_others() {
  if (!close_->announces || !consensus_.is_leader()) return true;
  if (!consensus_.latest().ended && consensus_.may_propose()) {
    ClusterMap map = consensus_.committed();
    map.ended = close_->end;
    consensus_.propose(parts_.turn.now, std::move(map));
  }
  const ClusterMap& map = consensus_.latest();
  const auto knows = [&](const Host& host) {
    return host.presence == Presence::Lost || consensus_.is_up_to_date(host.id);
  };
  return (map.ended && std::ranges::all_of(map.hosts, knows)) ||
         parts_.turn.has_come(close_->since + parts_.options.election_timeout);
}

// The main script may have work left, such as a last evaluation or the upload of its model.
bool Ending::awaits_main_script() {
  Turn& turn = parts_.turn;
  const Child* const script = workers_.main_script();
  if (script == nullptr) return false;
  if (!close_->awaits_handler()) return script->script_end.has_value();
  // A worker answers the stop at once. Otherwise its script still starts, and has nothing to save.
  if (!script->stop && !script->script_end)
    return consensus_.latest().stage != Stage::New && !turn.has_come(close_->since + kScriptGrace);
  // Unless somebody has pressed Ctrl+C, nobody may be there to end a script that hangs.
  const bool has_deadline = terminated_ || close_->end.exit_code != ExitCode::Interrupted;
  const Duration limit = parts_.options.save_timeout;
  const Time since = std::max(close_->since, terminated_.value_or(close_->since));
  if (has_deadline && turn.has_come(since + limit)) return false;
  if (turn.has_come(close_->since + kQuietWait) && !std::exchange(close_->has_said_waiting, true)) {
    turn.notify(
        cat("waiting for the main script to end",
            has_deadline ? cat(", for up to ", to_seconds(limit), " s (run.save_timeout)") : "",
            ". Ctrl+C now kills it"));
  }
  return true;
}

// After a complete training on partitioned data, each script may test and save its model.
bool Ending::awaits_partition_holders() {
  if (close_->exit.exit_code != ExitCode::Ok || close_->end.exit_code != ExitCode::Ok || leave_)
    return false;
  Turn& turn = parts_.turn;
  // A worker answers the stop at once, unless its process is frozen.
  const bool is_awake = std::ranges::any_of(workers_.partition_holders(), [&](const Child* script) {
    return script->stop || !turn.has_come(close_->since + kScriptGrace);
  });
  if (is_awake && turn.has_come(close_->since + kScriptGrace) &&
      !std::exchange(close_->has_said_waiting, true))
    turn.notify("waiting for this machine's scripts to end. Ctrl+C now kills them");
  return is_awake;
}

// After a stop request, only the main script's own host sees whether that script has ended well.
bool Ending::is_script_cut_short() const {
  const ClusterMap& map = consensus_.latest();
  if (!parts_.options.is_script || map.stage == Stage::New) return false;
  if (workers_.late_failure()) return true;
  if (map.stopping && map.stopping->exit_code == ExitCode::Ok) return false;
  if (!is_stop_request(close_->end.exit_code)) return is_failure(close_->end.exit_code);
  return has_main_worker() && !workers_.has_main_script_ended_well();
}

bool Ending::has_main_worker() const {
  const ClusterMap& map = consensus_.latest();
  return map.host_of(worker_node({map.main_worker})) == parts_.self;
}

void Ending::exit() {
  Exit exit = close_->exit;
  if (exit.exit_code == ExitCode::Ok && workers_.late_failure()) {
    exit.exit_code = ExitCode::Failed;
    exit.error = {Code::Unavailable, *workers_.late_failure()};
    exit.revokes_final = true;
  }
  if (exit.exit_code == ExitCode::Ok && close_->end.exit_code == ExitCode::Ok &&
      workers_.holder_failure()) {
    exit.exit_code = ExitCode::Failed;
    exit.error = {Code::Unavailable, *workers_.holder_failure()};
  }
  // A signal may have cut the script's last work short.
  if (exit.exit_code != ExitCode::Ok || signal_) exit.has_finished = false;
  exit.is_script_cut_short = is_script_cut_short();
  has_exited_ = true;
  parts_.turn.emit(std::move(exit));
}

}  // namespace paceline::cluster
