#include <algorithm>
#include <csignal>
#include <filesystem>
#include <map>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/runtime/launcher_class.h"
#include "paceline/store/checkpoint.h"

// This file decides who replaces a process that has ended, and what the others are told.
namespace paceline::runtime {
namespace {

// New servers wait this long for the first worker's model.
constexpr auto kSaving = std::chrono::seconds(30);

bool is_of_the_core(NodeId node) {
  return node == kCoordinator || node.role == Role::Server || node.role == Role::Replica;
}

}  // namespace

void Launcher::handle_endings() {
  while (const auto ended = reap()) {
    const auto found = std::ranges::find_if(members_, [&](const Member& member) {
      return !member.ended && member.child.pid == ended->pid;
    });
    if (found == members_.end()) continue;  // This was an orphaned descendant.
    Member& member = *found;
    // Its last events may still be in its pipe, and the coordinator's news of it in another.
    for (std::size_t i = 0; i < members_.size(); ++i) handle_lines(members_[i]);
    if (!member.end(ended->how)) continue;
    explainer_.note_memory_kill(member);
    if (member.lines.closed()) member.child.out.reset();
    if (member.node == kMainScript) store::remove_unfinished_model(keeper_.folder().cached_model());
    handle_ending(member);
  }
}

void Launcher::handle_ending(const Member& member) {
  if (member.is_replaced || (over_ && member.node != kMainScript)) return;
  if (member.node.role == Role::Replica) return replica_ended(member);
  if (is_of_the_core(member.node) && (replace(member) || recover(member))) return;
  if (member.node == kCoordinator) {
    over_ = true;
    return;
  }
  // A process may exit normally once the run is over. If it exits earlier, the coordinator would
  // wait for it in vain.
  const bool in_order = member.ended_well() || (member.has_left() && !stopping_);
  const bool returns = !in_order && !stopping_ && !error_ && may_return(member);
  if (options_.config.is_script() && member.node.role == Role::Worker) {
    const bool is_main = member.node == kMainScript || is_main_lost_;
    if (is_main && member.expelled && !setup_seconds_) {
      return stop(ExitCode::Failed, cat("the run has refused the script: ", *member.expelled));
    }
    if (is_main && member.ended_well() && !member.expelled)
      return stop(ExitCode::Ok, "the script has ended");
    if (is_main && !returns && member.ended->signal == 0 && !member.has_left() &&
        !member.expelled) {
      const std::string why = cat("the script has failed with exit code ", member.ended->exit_code);
      if (!has_script_ended_) return stop(ExitCode::Failed, why);
      if (stopping_ && stopping_->exit_code == ExitCode::Ok) error_ = {Code::Unavailable, why};
      return;
    }
    is_main_lost_ |= is_main && !returns;  // The others go on.
  }
  const std::string how = explainer_.how_it_ended(member);
  if (!in_order && member.node.role == Role::Server && !server_lost_) server_lost_ = lost(member);
  // Leaving on request is no failure.
  const int exit_code = member.has_left() ? 0 : member.ended->exit_code;
  send({.died = core::ProcessDied{member.node, exit_code, member.ended->signal, how, returns,
                                  member.out_of_memory}});
  if (member.ended_well() || member.expelled || stopping_ || error_) return;
  notice(member.has_left() ? cat(to_string(member.node), " has left: it was told to")
                           : cat(to_string(member.node), " is lost: ", how,
                                 returns ? "; it is started again" : ""));
}

// Returns true if the spec asks for replicas, or if they are "auto" and a follower has joined.
bool Launcher::wants_replicas() const {
  const store::RunSpec::Cluster& cluster = options_.config.cluster;
  const bool has_followers = stats_.workers.size() > cluster.workers;
  return cluster.replicas.count > 0 || (cluster.replicas.is_auto && has_followers);
}

void Launcher::start_replicas() {
  if (!wants_replicas() || stopping_ || error_) return;
  for (const auto& [index, address] : servers_) start_replica(index);
}

// Does nothing if that replica was started before: `restarts_` starts it again then.
void Launcher::start_replica(std::uint32_t index) {
  const NodeId replica = replica_node(index);
  if (!restarts_.try_emplace(replica, options_.config.cluster.restarts).second) return;
  if (const Status started = start(replica); !started) notice(to_string(started.error()));
  write_process_list();
}

// The server was told to leave. It stays if the whole run stops, since the model is saved from it.
void Launcher::begin_hand_over(Member& server) {
  const NodeId replica = replica_node(server.node.index);
  if (stopping_ || error_ || !servers_.contains(replica.index)) return;
  if (!store::can_have_replicas(options_.config)) {
    return notice(cat(to_string(server.node), " stays: a low-rank code has no replicas"));
  }
  server.hands_over = true;
  const auto lives = [&](const Member& each) { return each.node == replica && !each.ended; };
  if (std::ranges::any_of(members_, lives)) return;
  restarts_.erase(replica);  // The replica restarts even if its budget is used up.
  start_replica(replica.index);
}

void Launcher::end_servers_that_hand_over() {
  for (const Member& server : members_) {
    if (!server.hands_over || server.ended || stopping_) continue;
    if (replicated_.contains(server.node.index)) kill(server.child.pid, SIGKILL);
  }
}

void Launcher::replica_ended(const Member& replica) {
  replicated_.erase(replica.node.index);
  if (replica.ended_well() || stopping_ || error_) return;
  const bool returns = restarts_.at(replica.node).ended(*replica.ended, Clock::now());
  notice(cat("the ", to_string(replica.node), " is lost: ", explainer_.how_it_ended(replica),
             returns ? "; it is started again" : ""));
}

// Lets the server's replica take over if it is up to date, and schedules a new replica.
bool Launcher::replace(const Member& server) {
  const std::uint32_t index = server.node.index;
  if (server.node.role != Role::Server || server.ended_well() || server.stop_reason || error_)
    return false;
  if (replicated_.erase(index) == 0) return false;
  const auto replica = std::ranges::find_if(members_, [&](const Member& member) {
    return member.node == replica_node(index) && !member.ended;
  });
  if (replica == members_.end()) return false;
  replica->node = server.node;
  replica->takes_over = Clock::now();
  runtime::send(*replica, to_line(Command{.takes_over = true}));
  if (wants_replicas()) {
    restarts_.at(replica_node(index)).ended(*server.ended, Clock::now());
  } else {
    restarts_.erase(replica_node(index));
  }
  write_process_list();
  const std::string how =
      server.hands_over ? "it was told to leave" : explainer_.how_it_ended(server);
  notice(cat(to_string(server.node), server.hands_over ? " has left: " : " is lost: ", how,
             "; its replica takes its place"));
  send({.died = core::ProcessDied{server.node, server.ended->exit_code, server.ended->signal, how,
                                  true}});
  return true;
}

// If the coordinator is lost, a new one reads the run's state from the servers. If a server is
// lost, its shard is gone, so all servers restart from the newest checkpoint. The workers stay.
bool Launcher::recover(const Member& lost) {
  const bool has_given_up = lost.stop_reason && !lost.takes_over;
  const bool is_server = lost.node != kCoordinator;
  // The coordinator has the whole last model, and it may be written already.
  const bool is_safe = !saved_.model.empty() || (is_server && stats_.model.saved);
  if (lost.ended_well() || has_given_up || is_safe || !setup_seconds_ || error_) return false;
  Restarts& its =
      restarts_.try_emplace(kCoordinator, options_.config.cluster.restarts).first->second;
  if (!its.is_waiting() && !its.ended(*lost.ended, Clock::now())) return false;
  // New servers have nothing yet until training goes on.
  rolls_back_ = is_server || server_lost_ || (rolls_back_ && !trains_again_);
  server_lost_.reset();
  const std::string how = explainer_.how_it_ended(lost);
  notice(cat(to_string(lost.node), " is lost: ", how,
             rolls_back_ ? "; the run goes on from the newest model" : "; another one takes over"));
  stats_.failures.push_back(
      {.node = lost.node,
       .cause = lost.ended->signal != 0 ? core::FailureCause::Signal : core::FailureCause::Exit,
       .signal = lost.ended->signal,
       .exit_code = lost.ended->exit_code,
       .text = how,
       .at = stats_.now - stats_.started});
  end_core();
  return true;
}

// Restarts the run with another number of servers, from the checkpoint that was just written. The
// workers stay.
void Launcher::move_shards() {
  const std::uint32_t servers = *std::exchange(moves_to_, std::nullopt);
  if (stopping_ || error_ || !trains_again_) return;
  Restarts& its =
      restarts_.try_emplace(kCoordinator, options_.config.cluster.restarts).first->second;
  store::RunSpec config = options_.config;
  config.cluster.servers = servers;
  const Status written = store::write_file(keeper_.folder().config(), store::to_toml(config));
  if (!written || !its.ended({0, SIGKILL}, Clock::now())) {
    return notice(cat("the parameters stay where they are: ",
                      written ? "cluster.restarts is 0" : to_string(written.error())));
  }
  keeper_.hold(keeper_.folder().config());
  notice(cat("the parameters move from ", server_count_, " to ", servers,
             servers == 1 ? " server" : " servers"));
  server_count_ = servers;
  rolls_back_ = true;
  end_core();
}

// Prepares for a new coordinator. If the run rolls back, this also kills the servers.
void Launcher::end_core() {
  for (Member& member : members_) {
    if (!rolls_back_ || member.ended) continue;
    if (member.node == kMainScript) runtime::send(member, to_line(Command{.saves = true}));
    if (!is_of_the_core(member.node)) continue;
    member.is_replaced = true;
    kill(member.child.pid, SIGKILL);
  }
  saved_until_ = Clock::now() + kSaving;
  if (rolls_back_) {
    servers_.clear();
    replicated_.clear();
    std::erase_if(restarts_, [](const auto& each) { return each.first.role == Role::Replica; });
  }
  listening_ = trains_again_ = false;
  if (!is_asked_to_stop()) {
    deadline_ = Clock::now() + seconds_of(options_.config.cluster.start_timeout);
  }
}

// Returns true while a script's first worker writes its copy of the model, which is newer than the
// last checkpoint. It writes the manifest last.
bool Launcher::is_being_saved() const {
  if (!rolls_back_ || Clock::now() > saved_until_) return false;
  std::error_code error;
  const std::filesystem::directory_iterator files(keeper_.folder().cached_model(), error);
  return !error && std::ranges::none_of(begin(files), end(files), [](const auto& each) {
    return each.path().extension() == ".json";
  });
}

// Tells a new coordinator which workers will never come.
void Launcher::report_ended_workers() {
  std::map<NodeId, bool> is_gone;  // The newest process of each node counts.
  for (const Member& member : members_) is_gone[member.node] = member.ended.has_value();
  for (const auto& [node, gone] : is_gone) {
    const auto its = restarts_.find(node);
    const bool returns = its != restarts_.end() && its->second.is_waiting();
    if (gone && !returns && node.role == Role::Worker) {
      send({.died = core::ProcessDied{node, 0, 0, "it has ended before", false}});
    }
  }
}

// Kills a frozen server, which may wait for a dead disk. Then its replica takes over, or all
// servers restart from the newest model.
void Launcher::end_frozen_servers() {
  constexpr auto kForNews = std::chrono::seconds(5);  // The metrics may be this old.
  const store::RunSpec::Cluster& cluster = options_.config.cluster;
  for (const Member& member : members_) {
    const std::uint32_t index = member.node.index;
    if (member.node.role != Role::Server || member.ended || member.takes_over) continue;
    if (index >= stats_.server_silence.size() || Clock::now() - froze_ < kForNews) continue;
    const double silence = to_seconds(stats_.server_silence[index]);
    const bool is_replicated = replicated_.contains(index);
    if (silence <= (is_replicated ? cluster.lost_after : cluster.server_timeout)) continue;
    notice(cat(to_string(member.node), " has said nothing for ", fixed(silence, 0), " s"));
    froze_ = Clock::now();
    kill(member.child.pid, SIGKILL);
  }
}

void Launcher::end_frozen_coordinator() {
  // After such a gap the launcher itself was frozen, and has unread events.
  constexpr auto kFrozen = std::chrono::seconds(3);
  const auto now = Clock::now();
  if (now - std::exchange(ticked_, now) > kFrozen || !listening_) coordinator_heard_ = now;
  if (now - coordinator_heard_ <= seconds_of(options_.config.cluster.server_timeout)) return;
  notice("the coordinator says nothing any more");
  coordinator_heard_ = now;
  kill(coordinator().child.pid, SIGKILL);
}

// A worker that has never trained would fail again, unless somebody has killed it. The main script
// does not restart after an exception, because the user should see it.
bool Launcher::may_return(const Member& member) {
  if (member.expelled) return false;
  const NodeId node = member.node;
  Ending how = *member.ended;
  if (member.out_of_memory > 0) {
    how = {0, SIGKILL};  // The next process takes fewer samples, so this is no crash.
  } else if (node.role == Role::Worker) {
    const bool has_trained =
        node.index < stats_.workers.size() && stats_.workers[node.index].steps > 0;
    const bool is_main = node == kMainScript && options_.config.is_script();
    const bool is_killed = member.ended->signal != 0;
    if (!is_killed && (!has_trained || is_main)) return false;
    if (!has_trained) how = {1, 0};  // It may never fit into memory.
  } else if (node != kEvaluator) {
    return false;
  }
  const auto its = restarts_.try_emplace(node, options_.config.cluster.restarts).first;
  return its->second.ended(how, Clock::now());
}

}  // namespace paceline::runtime
