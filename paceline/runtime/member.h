#pragma once

#include <chrono>
#include <cstdint>
#include <optional>
#include <string>

#include "paceline/base/ids.h"
#include "paceline/base/result.h"
#include "paceline/runtime/job.h"
#include "paceline/runtime/process.h"

namespace paceline::runtime {

// A Member is the launcher's view of one process of the run.
struct Member {
  NodeId node;
  Child child;
  LineReader lines;
  std::string log;
  std::optional<Ending> ended = {};
  std::optional<core::StopRequested> stop_reason = {};  // The process has sent this reason.
  bool is_replaced = false;                             // Another process replaces it.
  bool has_thrown = false;  // The script raised an exception after it had joined the run.
  bool hands_over = false;  // This server was told to leave.
  std::optional<std::uint64_t> out_of_memory = {};  // It is as in core::ProcessDied.
  std::optional<std::string> expelled = {};  // The run refuses this worker for good, and says why.
  // This replica was told at this time to take over, and has not done so yet.
  std::optional<std::chrono::steady_clock::time_point> takes_over = {};

  // A script's command may be a wrapper, such as a shell script, that starts Python.
  pid_t script_pid = 0;           // The worker lives in this process. It is 0 until it says so.
  bool is_wrapped = false;        // That process is not the one that the launcher has started.
  bool has_script_ended = false;  // The script has said that it makes no more steps.

  // Notes what an event says about the script's process.
  void note(const Event& event);
  // Call it when `child` has ended. It sets `ended` as if the script had run without a wrapper. It
  // returns false if the script outlives its wrapper. Then `child` is what is left of the command.
  bool end(Ending how);

  bool ended_well() const { return ended && ended->exit_code == 0 && ended->signal == 0; }
  // Returns true if the process was told to leave. Nobody restarts it then.
  bool has_left() const { return ended && ended->exit_code == to_int(ExitCode::Terminated); }
};

// Restarts decides when a dead process starts again. Crashes have one budget, and their pauses
// grow. Kills from outside, as on a machine that is short of memory, have a larger budget.
class Restarts {
 public:
  using Clock = std::chrono::steady_clock;
  // The process may crash `most` times in a row. With 0 it never restarts.
  explicit Restarts(std::uint32_t most) : max_crashes_(most) {}

  // Notes how the process has ended. Returns true if it will restart.
  bool ended(const Ending& how, Clock::time_point now);
  // Returns true once, when the pause is over.
  bool is_due(Clock::time_point now);
  bool is_waiting() const { return due_.has_value(); }

 private:
  std::uint32_t max_crashes_;
  std::uint32_t crashes_ = 0;
  std::uint32_t kills_ = 0;
  Clock::time_point last_;  // The process last ended then.
  std::optional<Clock::time_point> due_;
};

// Returns the command of a worker or of the evaluator. `local` numbers the workers of this host,
// and the run began with `size` workers. The process may change its working directory, so it gets
// the run's folder as an absolute path.
ProcessSpec worker_process(const store::RunSpec& spec, const store::RunFolder& folder, NodeId node,
                           std::uint32_t local, std::uint32_t size);
Result<Member> start_member(NodeId node, const ProcessSpec& command, const Job& job);
// Sends a line of JSON. The line is lost if the process does not read.
void send(const Member& member, std::string_view line);

// Says in words how a process ended, and what the user can do about it.
class EndExplainer {
 public:
  std::string how_it_ended(const Member& member) const;
  // Sets `out_of_memory` if the kernel has killed for lack of memory since the last such death.
  void note_memory_kill(Member& member);

 private:
  static std::uint64_t memory_kills();
  std::uint64_t memory_kills_ =
      memory_kills();  // So many kills are explained, or came before the run.
};

// Prepares this process to start children, and returns a signalfd for its signals. The caller must
// have only one thread.
Result<Fd> become_launcher();

}  // namespace paceline::runtime
