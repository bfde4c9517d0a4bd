#pragma once

#include <csignal>
#include <functional>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/base/time.h"
#include "paceline/os/fd.h"

// These functions start child processes and end them.
namespace paceline::os {

// Returns the first line of a pipe, and leaves it there for the pipe's reader. It does not wait.
Result<std::string> peek_line(int pipe);

// A LineReader reads lines from a non-blocking descriptor.
class LineReader {
 public:
  // A longer line closes the reader.
  static constexpr std::size_t kMaxLine = 64U << 20U;

  explicit LineReader(int fd) : fd_(fd) {}
  // Returns the complete lines that have arrived. closed() is true once the writer has ended.
  std::vector<std::string> read();
  bool closed() const { return closed_; }

 private:
  int fd_;
  bool closed_ = false;
  std::string buffer_;
};

// Writes the whole line or fails. It waits up to timeout_ms for a slow reader.
bool write_line(int fd, std::string_view line, int timeout_ms);

// A quick test without a driver's library. False: this machine has no GPU of NVIDIA or AMD.
bool may_have_gpus();
// Returns the entries of CUDA_VISIBLE_DEVICES.
std::vector<std::string> visible_gpus();
// Returns the GPUs of a host's nth worker, or nothing if there is no choice. Most scripts just say
// "cuda", so each worker sees only its equal share of the GPUs.
std::string gpus_of(std::uint32_t local, std::uint32_t workers);

struct ProcessSpec {
  std::string program;  // A path; PATH is not searched.
  std::vector<std::string> arguments;
  std::string log;  // File for the standard error, if it can be written.
  // If this is set, the program embeds a worker, as a script does. It gets no standard input. Its
  // output goes to the log unless `is_shown` is set. The pipes get other descriptors, and
  // PACELINE_WORKER holds this JSON object, with their numbers as "from_agent" and
  // "to_agent". If a wrapper closes them, the program opens the two paths in "pipes" instead.
  std::string embedded = {};
  std::string gpu = {};  // Value of CUDA_VISIBLE_DEVICES, if set.
  bool is_shown = false;
};

// A Child dies with this process. The parent writes to its standard input and reads its standard
// output. The child ignores Ctrl+C and a closing terminal, because the parent decides what happens
// then.
struct Child {
  static Result<Child> start(const ProcessSpec& command);

  int pid = 0;
  Fd in;
  Fd out;
};

struct Ending {
  int exit_code = 0;
  int signal = 0;  // 0 if no signal ended the process.
};
struct Ended {
  int pid = 0;
  Ending how;
};
// Returns a child that has ended, without waiting for one.
std::optional<Ended> reap();

struct ProcessInfo {
  int pid = 0;
  int parent = 0;
  int group = 0;
  bool has_terminal = false;
  double cpu_seconds = 0;           // Including the children that have ended.
  std::uint64_t touched_bytes = 0;  // Memory covered by its page faults.
};
std::vector<ProcessInfo> all_processes();  // of this machine
// Returns the child of this process that is `pid` or an ancestor of `pid`, or 0 if there is none.
int child_above(int pid);
// Returns false if the process `pid` is certainly no interactive shell above this process. Such a
// shell has a terminal, and gives each command a process group of its own.
bool may_be_interactive_shell(const std::string& pid);

// Makes this process the parent of every orphaned descendant, also of daemons.
void adopt_orphans();
// Ends every descendant of a process that adopts orphans. They get `timeout` to exit, then
// SIGTERM, and half a second later SIGKILL. The wait ends early once `is_forced` returns true.
void end_descendants(Duration timeout, const std::function<bool()>& is_forced = {});

// Calls run(supervisor) in a child and returns its exit code. This process, the supervisor, only
// waits. If the child is killed, the supervisor ends all processes that the child has left behind.
// `supervisor` is the supervisor's pid, or 0 without a supervisor. If that process is no longer the
// parent, somebody has killed it, and run() must end its processes itself. The caller must have
// only one thread. The supervisor calls `in_supervisor` once the child exists.
int supervised(const std::function<int(int supervisor)>& run,
               const std::function<void()>& in_supervisor = {});

// The stop signals are SIGINT, SIGTERM, SIGHUP and SIGUSR1, with which job schedulers warn a job.
// Those that were ignored when this program started (by nohup, say) stay ignored.
sigset_t stop_signals();
// Blocks the stop signals, until Signals or await_stop_signal() takes them.
void block_stop_signals();
bool await_stop_signal(Duration timeout);
bool has_stop_signal();  // The signal stays pending.

std::string signal_name(int signal);  // "SIGKILL"

// Returns the folder that contains this program.
std::string program_folder();

}  // namespace paceline::os
