#pragma once

#include <atomic>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/net/event_loop.h"
#include "paceline/net/transport.h"
#include "paceline/node/compute.h"
#include "paceline/node/recorder.h"
#include "paceline/roles/gradient_source.h"
#include "paceline/roles/io.h"

namespace paceline::node {

// What a role's outputs act on, beside the links. Null: this role has none.
struct Effects {
  roles::GradientSource* source = nullptr;  // a worker's
  Payload optimizer;                        // the same: OptimizerStart::vectors
  roles::Evaluation* evaluation = nullptr;  // an evaluator's
  Recorder* recorder = nullptr;             // the coordinator's
  LineFile* journal = nullptr;              // a server's
  std::function<void(roles::Level, const std::string&)> log;
  // Writes a checkpoint, on a thread of its own. The process ends only after that.
  std::function<Status(const roles::Save&)> save;
  std::function<void(bool is_replicated)> replicated;  // a server's
};

// A role live: feeds it with messages, links, timers and results, and carries out what it answers.
//
// Invariants:
//   (1) inputs are taken one at a time, outputs are carried out in order and all before the next
//       input: nothing re-enters;
//   (2) source and evaluation are used by the compute thread only, but for the first parameters,
//       which are fetched before anything else;
//   (3) after Stop no input reaches the role; what it sent goes out within kFlush.
// The thread that calls run() is the loop: it owns the role.
class Driver {
 public:
  using StepFunction = std::function<roles::Outputs(Time, const roles::Input&)>;
  static constexpr Duration kFlush = std::chrono::seconds(2);

  // loop, pool and what the effects point to outlive it.
  Driver(net::EventLoop& loop, net::TransportOptions options, BufferPool& pool, Effects effects);
  ~Driver();  // waits for a computation under way
  Driver(const Driver&) = delete;
  Driver& operator=(const Driver&) = delete;

  // ---- before run() ----
  Result<std::string> listen(const std::string& address) { return transport_.listen(address); }
  // Calls it on the loop, again and again.
  void every(Duration interval, std::function<void()> task);

  // Drives the role until it stops.
  roles::Stop run(StepFunction step);

  // From any thread: an input from outside. Before run(), it waits.
  void post(roles::Input input);
  // From any thread.
  bool computing() const { return compute_ && !compute_->idle(); }
  net::Counters counters() const { return transport_.counters(); }

 private:
  net::Handlers handlers();
  void feed(roles::Input input);
  void take(const roles::Input& input);

  void carry_out(roles::Send&& send);
  void carry_out(roles::Connect&& connect);
  void carry_out(roles::Disconnect&& disconnect);
  void carry_out(roles::SetTimer&& timer);
  void carry_out(roles::Compute&& compute);
  void carry_out(roles::ComputeMore&& more);
  void carry_out(roles::Cancel&& cancel);
  void carry_out(roles::Measure&& measure);
  void carry_out(roles::MakeInitial&& initial);
  void carry_out(roles::Log&& log);
  void carry_out(roles::Record&& record);
  void carry_out(roles::ReadOptimizer&& read);
  void carry_out(roles::WriteOptimizer&& write);
  void carry_out(roles::Save&& save);
  void carry_out(roles::Replicated&& replicated) {
    if (effects_.replicated) effects_.replicated(replicated.is_replicated);
  }
  void carry_out(roles::Stop&& stop);

  void tick_on_loop(std::size_t periodic);
  void warn(const std::string& trouble);
  void stop_if_saved();

  struct Periodic {
    Duration interval;
    std::function<void()> task;
  };

  net::EventLoop& loop_;
  Effects effects_;
  StepFunction step_;
  std::vector<float> initial_;
  Payload initial_state_;  // OptimizerStart::vectors: the servers may have to begin anew
  std::deque<roles::Input> inputs_;
  bool feeding_ = false;
  std::optional<roles::Stop> stopped_;
  std::size_t saving_ = 0;  // checkpoints that are being written
  Status saved_;            // the last one
  std::vector<Periodic> periodic_;
  std::map<NodeId, std::string> refusals_;  // by server, why a link last broke on a message
  net::Transport transport_;
  Step computing_ = 0;                            // the last one given to it
  std::shared_ptr<std::atomic<bool>> cancelled_;  // of that one
  // These go first: their jobs post to the loop.
  std::optional<ComputeThread> compute_;
  std::optional<ComputeThread> files_;
};

}  // namespace paceline::node
