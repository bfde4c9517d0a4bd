#pragma once

#include <atomic>
#include <chrono>
#include <functional>
#include <future>
#include <list>
#include <memory>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "paceline/runtime/client/frame_log.h"
#include "paceline/runtime/client/requests.h"
#include "paceline/runtime/compute.h"
#include "paceline/runtime/host/checkpoint_transfer.h"
#include "paceline/runtime/host/port.h"
#include "paceline/runtime/host/view.h"
#include "paceline/store/run_spec.h"

namespace paceline::runtime {

// A RequestHandler answers the requests that reach a host's port. It works on a thread of its own,
// so no caller can hold up the agent's heartbeats. Its functions never wait.
//
// Invariant: only a request that has come with the owner's key reaches the agent, except for Admit.
class RequestHandler {
 public:
  using OnReply = std::function<void(const cluster::Reply&)>;
  struct Options {
    Welcome welcome;  // Sent to each new host, with the map of its admission.
    store::RunSpec config;
    std::string script_sha256;
    bool is_local = false;  // The host listens only on the loopback.
    std::filesystem::path history;
    CheckpointPlaces checkpoints = {};
    std::filesystem::path status;  // File from which this host's scripts read the status.
    // The handler's threads call these two. Any thread may call the OnReply.
    std::function<void(cluster::Request, OnReply)> ask_agent;
    std::function<void(const std::string&)> on_notice;
  };
  RequestHandler(Options options, View view);
  ~RequestHandler();
  RequestHandler(const RequestHandler&) = delete;
  RequestHandler& operator=(const RequestHandler&) = delete;

  void take(Question question);
  void see(View view);
  void see(monitoring::Frame frame);
  void see(std::shared_ptr<const core::RunStats> stats);
  // Returns when somebody other than a host has last fetched frames. Any thread may call this.
  std::chrono::steady_clock::time_point watched_at() const { return watched_at_; }

 private:
  void answer(const Question& question);
  void answer(const Question& question, const AskHello& hello);
  void answer(const Question& question, const AskStatus&);
  void answer(const Question& question, const AskHistory&);
  void answer(const Question& question, const AskFrames& frames);
  void answer(const Question& question, const AskCheckpoint& piece);
  void answer(const Question& question, AskJoin join);
  void answer(const Question& question, cluster::Request request);
  void answer_long_polls();
  bool sends_elsewhere(const Question& question);
  monitoring::Json redirect(HostId leader, const net::Caller& caller) const;
  Status check(const AskJoin& join, const net::Caller& caller) const;
  void warn_of_newer_checkpoint(const AskJoin& join) const;
  std::string address_to_try(const std::string& offered, const net::Caller& caller) const;
  void pass_on(const Question& question, cluster::Request request,
               std::function<monitoring::Json(const cluster::Reply&)> on_success);
  void write_status() const;

  const Options options_;
  std::atomic<int> waiting_ = 0;  // Questions that wait for the thread.
  std::atomic<std::chrono::steady_clock::time_point> watched_at_{
      std::chrono::steady_clock::time_point::min()};
  // Only the thread uses the members from here on.
  CheckpointSender checkpoints_{options_.checkpoints};
  View view_;
  monitoring::Json status_;
  FrameLog frames_;
  // Questions that wait for the batching or the next view, but only for a few frames. A coordinator
  // makes two frames a second.
  std::vector<std::pair<Question, AskFrames>> long_polls_;
  int held_frames_ = 0;
  std::shared_ptr<const core::RunStats> stats_;
  std::set<std::string> turned_away_;    // Addresses that have tried to join during this outage.
  std::list<std::future<void>> probes_;  // Each tries the address of a host that wants to join.
  ComputeThread thread_;
};

// Returns a random token of 128 bits.
Result<std::string> draw_token();

}  // namespace paceline::runtime
