#pragma once

#include <functional>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "paceline/base/mutex.h"
#include "paceline/base/result.h"
#include "paceline/net/event_loop.h"
#include "paceline/net/pool.h"
#include "paceline/runtime/driver.h"
#include "paceline/runtime/job.h"
#include "paceline/runtime/process.h"
#include "paceline/runtime/role_process.h"
#include "paceline/store/run_folder.h"
#include "paceline/store/run_spec.h"

// What all processes of a run have in common: they hear the launcher, answer it, and drive a role.
namespace paceline::runtime {

// How a process hears its launcher, answers it, and where it logs.
struct Channel {
  Fd in;
  Fd out;
  Fd log;
};

// Takes standard output over: what a model of one's own prints there goes to the log from then on.
Channel standard_channel();

// What this process says to the launcher, from any thread.
class EventSender {
 public:
  explicit EventSender(Fd out);
  // Sooner or later; waits a little for a launcher that is slow to listen.
  void send(const Event& event) PACELINE_EXCLUDES(mutex_);
  // Only if all that was said before is gone: for what is said again soon anyway. Never waits.
  void offer(const std::function<Event()>& event) PACELINE_EXCLUDES(mutex_);

 private:
  bool write_some() PACELINE_REQUIRES(mutex_);  // true if there is a rest

  Mutex mutex_;
  Fd out_;
  std::string rest_ PACELINE_GUARDED_BY(mutex_);
};

// Where a process of the run listens on its host, with cluster.transport = "unix".
std::string unix_address(const Job& job, NodeId node);

// One process of a run: what it was told, and how it hears of more.
class RunProcess {
 public:
  // guest: of a process that has work of its own; else null.
  RunProcess(NodeId self, const std::string& folder, Channel channel,
             const EmbeddedWorker* embedded)
      : self_(self),
        folder_{folder},
        embedded_(embedded),
        in_(std::move(channel.in)),
        log_(std::move(channel.log)),
        sender_(std::move(channel.out)),
        launcher_(in_.get()) {}

  // Reads the job and the configuration. To be called first, with one thread.
  Status begin();

  NodeId self() const { return self_; }
  const Job& job() const { return job_; }
  const store::RunSpec& config() const { return config_; }
  const store::RunFolder& folder() const { return folder_; }
  BufferPool& pool() { return pool_; }
  // How long this process goes on without the coordinator or a server. The coordinator is the first
  // to give up: it has the model saved, and says who is missing.
  Duration give_up() const {
    return from_seconds(config_.cluster.server_timeout) + std::chrono::seconds(30);
  }

  Status make_driver(Effects effects);
  Driver& driver() { return *driver_; }
  // Where others of the run reach this one; it is the address that they are told. wanted: empty, or
  // where they know it already.
  Result<std::string> listen(std::string wanted = {});
  // Begins anew as another party of the run, without a driver.
  void become(NodeId node);

  // Drives the role to its end, on a thread of its own.
  template <typename Role>
  core::Stop run(Role& role) {
    return drive([&role](Time now, const core::Input& input) { return role.step(now, input); });
  }
  // Says how it ended; returns the exit code.
  int end(const core::Stop& stop);
  void send(const Event& event) { sender_.send(event); }
  void offer(const std::function<Event()>& event) { sender_.offer(event); }
  void log(core::Level level, const std::string& text);

 private:
  core::Stop drive(Driver::StepFunction step);
  Status read_job();
  void begin_time();
  void listen_to_launcher(int ended);
  void handle_launcher();

  NodeId self_;
  store::RunFolder folder_;
  const EmbeddedWorker* embedded_;
  Fd signals_;  // of a worker program
  Fd in_;
  Fd log_;
  EventSender sender_;
  LineReader launcher_;
  std::vector<std::string> early_;  // lines that came with the job
  Job job_;
  store::RunSpec config_;
  net::Pool pool_;
  std::optional<net::EventLoop> loop_;
  std::optional<Driver> driver_;
};

}  // namespace paceline::runtime
