#pragma once

#include <functional>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "paceline/base/mutex.h"
#include "paceline/base/result.h"
#include "paceline/core/clock.h"
#include "paceline/core/memory_need.h"
#include "paceline/net/event_loop.h"
#include "paceline/net/pool.h"
#include "paceline/os/process.h"
#include "paceline/runtime/child/driver.h"
#include "paceline/runtime/child/live_processor.h"
#include "paceline/runtime/child/role_process.h"
#include "paceline/runtime/job.h"
#include "paceline/store/run_folder.h"
#include "paceline/store/run_spec.h"

// Every process of a run receives commands from the agent, sends it events, and drives a role.
namespace paceline::runtime {

// A process reads commands from `in`, writes events to `out`, and logs to `log`.
struct Channel {
  os::Fd in;
  os::Fd out;
  os::Fd log;
};

// Takes over the standard streams. What a user's model prints goes to the log from then on.
Channel standard_channel();

// An EventSender sends events to the agent. Any thread may use it.
class EventSender {
 public:
  explicit EventSender(os::Fd out);
  // Queues the event, and waits briefly for a slow agent.
  void send(const Event& event) PACELINE_EXCLUDES(mutex_);
  // Sends the events only if no earlier one is queued, and never waits. Use it for events that
  // repeat.
  void offer(const std::function<std::vector<Event>()>& events) PACELINE_EXCLUDES(mutex_);
  // Enlarges the pipe, so that it holds the frames of many workers.
  void make_room();

 private:
  bool write_some() PACELINE_REQUIRES(mutex_);  // True if bytes remain.

  Mutex mutex_;
  os::Fd out_;
  std::string rest_ PACELINE_GUARDED_BY(mutex_);
};

// Says whether this process runs the main script, which prints and saves. It returns null until the
// process has read its job. Any thread may call it.
std::optional<bool> is_main_script();
// Returns true once after this script has become the main one. See cluster::ActsAsMain.
bool take_promotion();

// Returns a random id that tells this process from its predecessors. It is never 0.
std::uint64_t draw_process_id();

// Asks a worker to leave the run after the step that it is in.
inline core::StopRequested drain_request() {
  return {.exit_code = ExitCode::Terminated,
          .why = "it was told to leave, and has left",
          .drains = true};
}

// A RunProcess holds one process's job, spec and driver, and handles the agent's commands.
class RunProcess {
 public:
  RunProcess(NodeId self, const std::string& folder, Channel channel = standard_channel())
      : self_(self),
        folder_{folder},
        in_(std::move(channel.in)),
        log_(std::move(channel.log)),
        sender_(std::move(channel.out)),
        agent_(in_.get()) {}
  // The worker inside a script. `embedded` must outlive it.
  explicit RunProcess(const EmbeddedWorker& embedded);

  // Reads the job and the spec. Call it first, while the process has only one thread.
  Status begin();

  NodeId self() const { return self_; }
  const Job& job() const { return job_; }
  const store::RunSpec& config() const { return config_; }
  store::RunFolder folder() const { return folder_.now(); }
  net::Pool& pool() { return pool_; }
  processing::Processor& processor() { return live_processor(); }
  HostNames names() PACELINE_EXCLUDES(mutex_);  // Any thread may call this.

  Time now() const { return loop_->now(); }  // Any thread may call this.

  // A worker writes its copy of the model with this function. It is null in a closed run.
  std::function<Status(const core::Save&)> model_cache();
  // Fails if this host cannot hold its workers, and warns if it may not. The job fills in the
  // counts of `load`.
  Status check_memory(const core::HostLoad& load);
  bool has_room_for_lookahead(const core::HostLoad& load) const;
  void make_driver(Effects effects);
  Driver& driver() { return *driver_; }
  void drop_driver() { driver_.reset(); }  // Closes all links.
  std::string address_of(NodeId node) const;
  Status listen();

  // Drives the role to its end, on a thread of its own.
  template <typename Role>
  core::Stop run(Role& role) {
    return drive([&role](Time now, const core::Input& input) { return role.step(now, input); });
  }
  // Like run(), but the role's time leaves out the freezes of this process.
  template <typename Role>
  core::Stop run_on_clock(Role& role) {
    core::Clock clock;
    return drive([&](Time now, const core::Input& input) { return clock.step(role, now, input); });
  }
  // Tells the agent how the role has ended, and returns the exit code.
  int end(const core::Stop& stop);
  void send(const Event& event) { sender_.send(event); }
  void offer(const std::function<std::vector<Event>()>& events) { sender_.offer(events); }
  void log(core::Level level, const std::string& text, core::Topic topic = {});

 private:
  core::HostLoad with_counts(core::HostLoad load) const;
  core::Stop drive(Driver::StepFunction step);
  void tell_agent(const core::Input& input);
  Status read_job();
  void listen_to_agent(int ended);
  void handle_agent();
  void obey(const Command& command) PACELINE_EXCLUDES(mutex_);

  NodeId self_;
  store::RunFolder folder_;
  const EmbeddedWorker* embedded_ = nullptr;
  os::Fd signals_;  // An embedded worker leaves the signals to its script.
  os::Fd in_;
  os::Fd log_;
  EventSender sender_;
  os::LineReader agent_;
  std::vector<std::string> early_;  // Commands that came with the job.
  Job job_;
  Mutex mutex_;
  std::optional<HostNames> names_ PACELINE_GUARDED_BY(mutex_);  // Overrides the names in the job.
  store::RunSpec config_;
  net::Pool pool_;
  std::optional<net::EventLoop> loop_;
  std::optional<Driver> driver_;
};

}  // namespace paceline::runtime
