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
#include "paceline/core/gradient_source.h"
#include "paceline/core/io.h"
#include "paceline/net/event_loop.h"
#include "paceline/net/transport.h"
#include "paceline/parameter_server/push/trainer.h"
#include "paceline/runtime/compute.h"
#include "paceline/runtime/coordinator/recorder.h"

// A role only returns what should happen (core/io.h). The driver makes it happen with real sockets,
// timers and threads, as sim/driver.h does on virtual time. Gradients and checkpoints take long, so
// they run on other threads, and their results come back as inputs. Otherwise a busy process would
// miss its heartbeats. Keep decisions out of the driver, because the simulator cannot test them
// here.
namespace paceline::runtime {

// A role's outputs act on these objects, and on its links. Members that a role does not use are
// null.
struct Effects {
  parameter_server::Trainer* trainer = nullptr;  // For workers.
  Payload optimizer;                             // A worker's OptimizerStart::vectors.
  core::Evaluation* evaluation = nullptr;        // For the evaluator.
  Recorder* recorder = nullptr;                  // For the coordinator.
  std::function<void(const core::Log&)> log;
  // Writes a checkpoint, on a thread of its own. The process ends only after that.
  std::function<Status(const core::Save&)> save;
};

// A Driver runs a role in a live process. It feeds the role with messages, link events, timers and
// results, and carries out the role's outputs.
//
// Invariants:
//   (1) inputs are taken one at a time, outputs are carried out in order and all before the next
//       input: nothing re-enters;
//   (2) trainer and evaluation are used by the compute thread only, but for the first parameters,
//       which are fetched before anything else;
//   (3) after Stop no input reaches the role; what it sent goes out within kFlush.
// The thread that calls run() is the loop: it owns the role.
class Driver {
 public:
  using StepFunction = std::function<core::Outputs(Time, const core::Input&)>;
  static constexpr Duration kFlush = std::chrono::seconds(2);

  // The loop, the pool and all that `effects` points to must outlive the driver.
  Driver(net::EventLoop& loop, net::TransportOptions options, BufferPool& pool, Effects effects);
  ~Driver();  // Waits for the running computation.
  Driver(const Driver&) = delete;
  Driver& operator=(const Driver&) = delete;

  // ---- before run() ----
  Result<std::string> listen(const std::string& address) { return transport_.listen(address); }
  // Calls the function on the loop, once in each interval.
  void every(Duration interval, std::function<void()> task);

  // Drives the role until it stops.
  core::Stop run(StepFunction step);

  // Queues an input. Any thread may call this, also before run().
  void post(core::Input input);
  // Any thread may call this.
  bool computing() const { return compute_ && !compute_->idle(); }
  const Payload& initial_parameters() const { return initial_; }  // Those of the trainer.
  const net::Counters& counters() const { return transport_.counters(); }

 private:
  net::Handlers handlers();
  void feed(core::Input input);
  void take(const core::Input& input);
  void note_end_of_run(const core::Input& input);

  void carry_out(core::Send&& send);
  void carry_out(core::Connect&& connect);
  void carry_out(core::Disconnect&& disconnect);
  void carry_out(core::SetTimer&& timer);
  void carry_out(core::Compute&& compute);
  void carry_out(core::ComputeMore&& more);
  void carry_out(core::Encode&& encode);
  void carry_out(core::Decode&& decode);
  void carry_out(core::Cancel&& cancel);
  void carry_out(core::Measure&& measure);
  void carry_out(core::MakeInitial&& initial);
  void carry_out(core::Log&& log);
  void carry_out(core::Record&& record);
  void carry_out(core::Save&& save);
  void carry_out(core::Stop&& stop);

  void tick_on_loop(std::size_t periodic);
  void warn(const std::string& trouble);
  void stop_if_saved();

  struct Periodic {
    Duration interval;
    std::function<void()> task;
  };

  net::EventLoop& loop_;
  BufferPool& pool_;
  Effects effects_;
  StepFunction step_;
  Payload initial_;        // New servers may need the first parameters again.
  Payload initial_state_;  // OptimizerStart::vectors. Both are drafts.
  std::deque<core::Input> inputs_;
  bool feeding_ = false;
  std::optional<core::Stop> stopped_;
  std::optional<ExitCode> run_exit_code_;  // As reported by the coordinator or the agent.
  std::size_t saving_ = 0;                 // Number of checkpoints being written.
  Status saved_;                           // The result of the last save.
  std::vector<Periodic> periodic_;
  std::map<NodeId, std::string> refusals_;  // Why a server's link last refused a message.
  net::Transport transport_;
  Step computing_ = 0;                            // The last step given to the compute thread.
  std::shared_ptr<std::atomic<bool>> cancelled_;  // Cancels that step.
  // These threads are destroyed first, because their jobs post to the loop.
  std::optional<ComputeThread> compute_;
  std::optional<ComputeThread> encoder_;
  std::optional<ComputeThread> files_;
};

}  // namespace paceline::runtime
