#pragma once

#include <chrono>
#include <cstdint>
#include <deque>
#include <map>
#include <optional>
#include <set>
#include <string>

#include "paceline/report/summary.h"
#include "paceline/runtime/launcher.h"
#include "paceline/runtime/member.h"
#include "paceline/store/folder_keeper.h"

namespace paceline::runtime {

inline constexpr NodeId kMainScript = worker_node({0});  // The run ends when this script does.

// A Launcher implements launch(). Its one thread polls for signals, events and ended children.
// launcher_losses.cc handles the children that end.
class Launcher {
 public:
  using Clock = std::chrono::steady_clock;
  explicit Launcher(const LaunchOptions& options)
      : options_(options), keeper_(options.folder), server_count_(options.config.cluster.servers) {}

  LaunchResult run();

 private:
  static Clock::duration seconds_of(double seconds) {
    return std::chrono::duration_cast<Clock::duration>(from_seconds(seconds));
  }

  Status prepare();
  Status raise_file_limit() const;
  Status start(NodeId node);
  Status start_servers();
  Status start_others();
  void write_process_list() const;

  void wait_and_handle();
  void handle_signals();
  void handle_lines(Member& member);
  void handle_event(Member& member, Event event);
  void announce_proxy(const std::string& address);
  void handle_metrics(core::RunStats stats);
  void handle_endings();
  void handle_ending(const Member& member);
  bool may_return(const Member& member);
  void replica_ended(const Member& replica);
  bool replace(const Member& server);
  bool recover(const Member& lost);
  void end_core();
  void move_shards();
  bool wants_replicas() const;
  void start_replicas();
  void start_replica(std::uint32_t index);
  void begin_hand_over(Member& server);
  void end_servers_that_hand_over();
  bool is_being_saved() const;
  void end_frozen_servers();
  void end_frozen_coordinator();
  void say_goodbye();
  void await_the_script();
  void report_ended_workers();
  Member& coordinator();  // It returns the newest coordinator.
  void handle_time();
  void watch_the_folder();
  void reconcile_with_former_run();

  void send(const Command& command);
  void notice(const std::string& text) const {
    if (options_.on_notice) options_.on_notice(text);
  }
  void stop(ExitCode exit_code, const std::string& why);
  // Returns true if the run stops for another reason than the script's normal end.
  bool is_asked_to_stop() const { return stopping_ && stopping_->exit_code != ExitCode::Ok; }
  void abort(Error error);
  Error lost(const Member& member) const;
  Error failure(const Ending& ended);
  std::string why_no_model() const;
  void hold_the_model();
  void look_for_the_model();
  LaunchResult result();

  const LaunchOptions& options_;
  store::FolderKeeper keeper_;
  Job job_;
  Fd signals_;
  std::deque<Member> members_;  // The first coordinator comes first.
  EndExplainer explainer_;
  std::optional<Clock::time_point> deadline_;
  Clock::time_point logs_looked_at_ = Clock::now();
  std::map<NodeId, Restarts> restarts_;           // Each process that has died has an entry.
  std::map<std::uint32_t, std::string> servers_;  // These are the servers' addresses.
  std::uint32_t server_count_;
  // The run gets this many servers after the next checkpoint.
  std::optional<std::uint32_t> moves_to_;
  std::uint64_t checkpoints_then_ = 0;
  std::set<std::uint32_t> replicated_;            // The replicas of these servers could take over.
  std::optional<net::JoinToken> steps_down_for_;  // This host will step down for that leader.
  Clock::time_point steps_down_at_;
  std::optional<net::JoinToken> leader_;  // See LaunchResult::leader.
  bool has_reconciled_ = false;           // The former leader has answered.
  bool listening_ = false;
  bool is_main_lost_ = false;
  bool has_script_ended_ = false;  // The main script trains no more, but may still run.
  Clock::time_point ticked_ = Clock::now();
  Clock::time_point coordinator_heard_ = Clock::now();
  Clock::time_point froze_{};  // A server was last found frozen then.
  std::uint64_t term_ = 0;     // This many coordinators came before the current one.
  bool rolls_back_ = false;    // The next coordinator gets new servers.
  Clock::time_point saved_until_;
  bool trains_again_ = true;  // The current coordinator has begun to train.
  bool over_ = false;
  bool hurry_ = false;
  std::optional<core::StopRequested> stopping_;
  Clock::time_point stopping_since_;
  std::optional<Error> error_;
  std::optional<Error> server_lost_;
  core::RunStats stats_;
  std::string frame_;  // This is the last Event::frame.
  std::optional<double> setup_seconds_;
  store::SavedFiles saved_;
  std::uint64_t log_lines_left_out_ = 0;
};

}  // namespace paceline::runtime
