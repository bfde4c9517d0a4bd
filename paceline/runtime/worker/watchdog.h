#pragma once

#include <chrono>
#include <functional>
#include <optional>
#include <string>
#include <thread>

#include "paceline/base/mutex.h"
#include "paceline/core/io.h"

// The coordinator cannot see whether a quiet script works or hangs. So the script marks what it is
// doing, and the watchdog measures whether the process and its descendants use the CPU or move
// bytes. The heartbeats carry both facts.
namespace paceline::runtime {

// Watches the script of this process for core::HangDetector, and carries out its Interrupts.
//
// The script may be stuck where no signal reaches it. So a second Python thread, the rescuer, logs
// the stacks and gives the replica (python/paceline/_base/watchdog.py). If the script holds
// Python's lock, the rescuer cannot run, and the process ends without it.
//
// Invariant: after an Interrupt that restarts, no thread but the rescuer returns from mark().
class Watchdog {
 public:
  using Kind = protocol::ScriptActivity::Kind;
  using Log = std::function<void(const std::string&)>;

  // Marks an activity for as long as it lives.
  class Scope {
   public:
    explicit Scope(Kind kind) : before_(instance().mark(kind)) {}
    ~Scope() { instance().mark(before_); }
    Scope(const Scope&) = delete;
    Scope& operator=(const Scope&) = delete;

   private:
    Kind before_;
  };

  static Watchdog& instance();

  // The script begins another activity. Returns the one before.
  Kind mark(Kind kind) PACELINE_EXCLUDES(mutex_);

  // ---- the worker's loop
  // Carries out an Interrupt in the input, and puts the activity into the heartbeats.
  void observe(const core::Input& input, core::Outputs& outputs, Duration timeout, const Log& log);

  // ---- the rescuer
  bool await_interrupt() PACELINE_EXCLUDES(mutex_);  // True: the process is to restart.
  void stacks_are_logged() PACELINE_EXCLUDES(mutex_);

  // ---- any thread
  bool is_restarting() PACELINE_EXCLUDES(mutex_);
  // The run needs nothing more of this process. If it is to restart, this does not return.
  void release() PACELINE_EXCLUDES(mutex_);

 private:
  using Clock = std::chrono::steady_clock;
  // Resources that the process and its descendants had used at a given time.
  struct Usage {
    Clock::time_point at;
    double cpu_seconds = 0;
    double bytes = 0;
  };

  protocol::ScriptActivity activity(Duration interval) PACELINE_EXCLUDES(mutex_);
  void interrupt(const protocol::Interrupt& order, const Log& log) PACELINE_EXCLUDES(mutex_);
  [[noreturn]] void end_process(const Log& log) PACELINE_EXCLUDES(mutex_);

  Mutex mutex_;
  Condition changed_;
  Kind kind_ PACELINE_GUARDED_BY(mutex_) = Kind::Computing;
  Clock::time_point since_ PACELINE_GUARDED_BY(mutex_) = Clock::now();
  Duration longest_load_ PACELINE_GUARDED_BY(mutex_){};
  std::thread::id rescuer_ PACELINE_GUARDED_BY(mutex_);
  bool wants_stacks_ PACELINE_GUARDED_BY(mutex_) = false;
  bool is_restarting_ PACELINE_GUARDED_BY(mutex_) = false;
  bool has_logged_ PACELINE_GUARDED_BY(mutex_) = false;
  bool is_released_ PACELINE_GUARDED_BY(mutex_) = false;
  // Only the worker's loop uses these two.
  std::optional<Usage> usage_;
  Duration idle_{};
};

}  // namespace paceline::runtime
