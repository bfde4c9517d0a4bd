#include "paceline/runtime/worker/watchdog.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/base/wait.h"
#include "paceline/os/self.h"

namespace paceline::runtime {
namespace {

constexpr auto kRescuerAnswers = std::chrono::seconds(10);
constexpr auto kReplicaIsGiven = std::chrono::seconds(90);
constexpr auto kScriptComesToRest = std::chrono::seconds(1);
constexpr int kMeasurementsInTimeout = 6;
// Threads that only poll or show a progress bar stay below both limits.
constexpr double kBusyShareOfCore = 0.02;
constexpr double kBusyBytesASecond = 16 << 10;

}  // namespace

// The rescuer still waits when the process exits, so the object is never destroyed.
Watchdog& Watchdog::instance() {
  static auto* const watchdog = new Watchdog;
  return *watchdog;
}

Watchdog::Kind Watchdog::mark(Kind kind) {
  const MutexLock lock(mutex_);
  if (std::this_thread::get_id() == rescuer_) return kind;
  while (is_restarting_) wait_on(changed_, mutex_);
  const Clock::time_point now = Clock::now();
  if (kind_ == Kind::Loading && kind == Kind::Computing) {
    longest_load_ = std::max({longest_load_, Duration(now - since_), Duration{1}});
  }
  since_ = now;
  return std::exchange(kind_, kind);
}

// ---- the worker's loop ----

void Watchdog::observe(const core::Input& input, core::Outputs& outputs, Duration timeout,
                       const Log& log) {
  if (const auto* received = std::get_if<core::Received>(&input)) {
    const auto* order = std::get_if<protocol::Interrupt>(&received->message);
    if (order != nullptr && received->from == kCoordinator) interrupt(*order, log);
  }
  if (timeout == Duration{}) return;
  for (core::Output& output : outputs) {
    auto* const send = std::get_if<core::Send>(&output);
    if (send == nullptr || send->to != kCoordinator) continue;
    if (auto* ping = std::get_if<protocol::Ping>(&send->message)) {
      ping->activity = activity(timeout / kMeasurementsInTimeout);
    } else if (auto* pong = std::get_if<protocol::Pong>(&send->message)) {
      pong->activity = activity(timeout / kMeasurementsInTimeout);
    }
  }
}

// It reads /proc only during an activity that lasts longer than `interval`.
protocol::ScriptActivity Watchdog::activity(Duration interval) {
  protocol::ScriptActivity result;
  Clock::time_point since;
  {
    const MutexLock lock(mutex_);
    result.kind = kind_;
    result.longest_load_nanoseconds = static_cast<std::uint64_t>(longest_load_.count());
    since = since_;
  }
  const Clock::time_point now = Clock::now();
  if (usage_ && usage_->at < since) {
    usage_.reset();
    idle_ = {};
  }
  if (now - (usage_ ? usage_->at : since) >= interval) {
    // This thread's own work does not count. A download shows in the new memory that it fills.
    const os::Work work = os::work_of_family();
    const Usage usage{Clock::now(), work.cpu_seconds, work.bytes};
    const Usage before = usage_.value_or(usage);
    const double seconds = to_seconds(usage.at - before.at);
    const bool is_busy =
        std::abs(usage.cpu_seconds - before.cpu_seconds) > kBusyShareOfCore * seconds ||
        std::abs(usage.bytes - before.bytes) > kBusyBytesASecond * seconds;
    idle_ = is_busy ? Duration{} : idle_ + (usage.at - before.at);
    usage_ = usage;
  }
  result.nanoseconds = static_cast<std::uint64_t>(Duration(now - since).count());
  result.idle_nanoseconds = static_cast<std::uint64_t>(idle_.count());
  return result;
}

void Watchdog::interrupt(const protocol::Interrupt& order, const Log& log) {
  if (is_restarting()) return;
  log(cat(order.why, "; the stacks of its Python threads follow"));
  const MutexLock lock(mutex_);
  wants_stacks_ = true;
  has_logged_ = false;
  is_restarting_ = order.restarts;
  changed_.notify_all();
  if (order.restarts) std::thread([this, log] { end_process(log); }).detach();
}

// ---- the end of the process ----

// A script that has woken up meanwhile gets time to reach mark(), so that its model holds still.
bool Watchdog::await_interrupt() {
  const MutexLock lock(mutex_);
  rescuer_ = std::this_thread::get_id();
  while (!std::exchange(wants_stacks_, false)) wait_on(changed_, mutex_);
  const Clock::time_point at_rest = since_ + kScriptComesToRest;
  while (Clock::now() < at_rest) changed_.wait_until(mutex_, at_rest);
  return is_restarting_;
}

void Watchdog::stacks_are_logged() {
  const MutexLock lock(mutex_);
  has_logged_ = true;
  changed_.notify_all();
}

bool Watchdog::is_restarting() {
  const MutexLock lock(mutex_);
  return is_restarting_;
}

void Watchdog::release() {
  const MutexLock lock(mutex_);
  is_released_ = is_restarting_;
  changed_.notify_all();
  while (is_restarting_) wait_on(changed_, mutex_);
}

void Watchdog::end_process(const Log& log) {
  const Clock::time_point began = Clock::now();
  bool has_logged = false;
  {
    const MutexLock lock(mutex_);
    while (!has_logged_ || !is_released_) {
      const auto deadline = began + (has_logged_ ? kReplicaIsGiven : kRescuerAnswers);
      if (Clock::now() >= deadline) break;
      changed_.wait_until(mutex_, deadline);
    }
    has_logged = has_logged_;
  }
  if (!has_logged) os::print_stacks();
  os::end_as_hung([&](int pid) {
    log(cat("ends its process ", pid, "; the stack follows if that is a forked loader"));
  });
}

}  // namespace paceline::runtime
