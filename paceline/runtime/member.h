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

// The exit code of a worker that was told to leave by SIGTERM or SIGUSR1, and has left in order.
inline constexpr int kTakenAway = 143;

// A process of a run, as whoever started it sees it.
struct Member {
  NodeId node;
  Child child;
  LineReader lines;
  std::string log;
  std::optional<Ending> ended = {};
  std::optional<core::StopRequested> stop_reason = {};  // why it ends, in its own words
  bool is_replaced = false;                             // another process takes its place
  bool has_thrown = false;                              // a script, after it had joined the run
  bool hands_over = false;                              // a server that was told to leave
  // A replica was told to take its server's place, and does not yet.
  std::optional<std::chrono::steady_clock::time_point> takes_over = {};

  bool ended_well() const { return ended && ended->exit_code == 0 && ended->signal == 0; }
  // It was told to leave, and nobody is to start it again.
  bool has_left() const { return ended && ended->exit_code == kTakenAway; }
};

// When a process that has died is started again. There are two budgets: one for crashes, and a
// larger one for what somebody outside has killed, as a machine short of memory does. Pauses grow.
class Restarts {
 public:
  using Clock = std::chrono::steady_clock;
  // most: crashes in a row. 0: it is never started again.
  explicit Restarts(std::uint32_t most) : max_crashes_(most) {}

  // It has ended like that. True: it is due again later.
  bool ended(const Ending& how, Clock::time_point now);
  // True once, when the pause is over.
  bool is_due(Clock::time_point now);
  bool is_waiting() const { return due_.has_value(); }

 private:
  std::uint32_t max_crashes_;
  std::uint32_t crashes_ = 0;
  std::uint32_t kills_ = 0;
  Clock::time_point last_;  // end
  std::optional<Clock::time_point> due_;
};

// Returns the command of a worker or of the evaluator. `local` numbers the workers of this host,
// and the run began with `size` workers. The process may change its working directory, so it gets
// the run's folder as an absolute path.
ProcessSpec worker_process(const store::RunSpec& spec, const store::RunFolder& folder, NodeId node,
                           std::uint32_t local, std::uint32_t size);
Result<Member> start_member(NodeId node, const ProcessSpec& command, const Job& job);
// A line of JSON; lost if the process does not read.
void send(const Member& member, std::string_view line);

// Says in words how a process ended, and what the user can do about it.
class EndExplainer {
 public:
  std::string how_it_ended(const Member& member) const;

 private:
  static std::uint64_t memory_kills();
  std::uint64_t memory_kills_ = memory_kills();  // before any of them
};

// Makes this process one that starts others and hears of their end: the descriptor gives its
// signals (signalfd). With one thread.
Result<Fd> become_launcher();

}  // namespace paceline::runtime
