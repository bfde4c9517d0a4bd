#pragma once

#include <algorithm>
#include <chrono>
#include <exception>
#include <memory>
#include <new>
#include <optional>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "paceline/base/mutex.h"
#include "paceline/base/text.h"
#include "paceline/base/wait.h"
#include "paceline/lockstep/worker/worker.h"
#include "paceline/runtime/child/gpu_failure.h"
#include "paceline/runtime/child/run_process.h"
#include "paceline/runtime/worker/watchdog.h"

namespace paceline::python_bridge {

// A LockstepWorker lets two threads use one lockstep::Worker: the script's thread, and the
// driver's loop. Both read the clock under the mutex, so the worker's time never goes back.
class LockstepWorker {
 public:
  using Action = lockstep::Action;
  using Worker = lockstep::Worker;

  // Makes this process a worker of its run. description.h explains `description`.
  static Result<std::unique_ptr<LockstepWorker>> join(const std::string& description);
  // Enrolls anew, with another description (Worker::begin_phase).
  Status begin_phase(const std::string& description) PACELINE_EXCLUDES(mutex_);

  explicit LockstepWorker(runtime::EmbeddedWorker embedded)
      : embedded_(std::move(embedded)), process_(embedded_) {}
  ~LockstepWorker() { leave(); }
  LockstepWorker(const LockstepWorker&) = delete;
  LockstepWorker& operator=(const LockstepWorker&) = delete;

  // Whether a machine that joins later may take part in a group.
  bool may_spread() const {
    return process_.job().is_open && process_.config().sync.exchange == core::Transport::Collective;
  }

  // Counts the time since the present call of the worker began.
  void count_overhead(Worker& worker) const {
    worker.rounds().count_overhead(process_.now() - worker.link().out().now());
  }

  // The driver calls this.
  core::Outputs step(Time, const core::Input& input) PACELINE_EXCLUDES(mutex_) {
    core::Outputs outputs;
    {
      const MutexLock lock(mutex_);
      outputs = worker_->step(process_.now(), input);
      is_posted_ = false;
      if (const auto* received = std::get_if<core::Received>(&input))
        has_evaluation_ |= std::holds_alternative<protocol::SharedEvaluation>(received->message);
      const bool stops = std::ranges::any_of(
          outputs, [](const auto& output) { return std::holds_alternative<core::Stop>(output); });
      if (gives_up_ && !stops) outputs.emplace_back(*gives_up_);
    }
    changed_.notify_all();
    return outputs;
  }

  // Calls the worker once. An exception ends the worker, and the script learns of that as Over.
  template <typename Call>
  void use(const Call& call) PACELINE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    use_locked(call);
  }

  // Returns an empty answer if the question has failed. The worker then ends.
  template <typename Ask>
  auto get(const Ask& ask) PACELINE_EXCLUDES(mutex_) {
    std::invoke_result_t<Ask, Worker&> answer{};
    use([&](Worker& worker) { answer = ask(worker); });
    return answer;
  }

  // Does nothing unless the script is in a step that exchanges gradients.
  template <typename Call>
  void use_exchange(const Call& call) PACELINE_EXCLUDES(mutex_) {
    use([&](Worker& worker) {
      if (auto* step = worker.rounds().gradient_step()) call(*step);
    });
  }

  // Repeats the question until its answer is not Wait, or until `limit` has passed.
  template <typename Answer, typename Ask>
  Answer await(Answer at_the_end, const Ask& ask, Duration limit = kMaxWait)
      PACELINE_EXCLUDES(mutex_) {
    const auto deadline = std::chrono::steady_clock::now() + limit;
    const MutexLock lock(mutex_);
    while (!gives_up_) {
      Answer answer = Answer::Wait;
      use_locked([&](Worker& worker) { answer = ask(worker); });
      if (answer != Answer::Wait) return answer;
      if (ended_) break;
      if (std::exchange(has_evaluation_, false)) return Answer::Wait;
      if (changed_.wait_until(mutex_, deadline) == std::cv_status::timeout) return Answer::Wait;
    }
    return at_the_end;
  }

  void ready(std::size_t offset, double weight) PACELINE_EXCLUDES(mutex_) {
    if (offset == 0) await_floor(true);
    while (true) {
      const MutexLock lock(mutex_);
      const std::size_t from = std::min(ready_from_, worker_->script().vector.size());
      const std::size_t next = std::max(offset, from - std::min(from, kFloatsAtOnce));
      use_locked([&](Worker& worker) {
        if (auto* step = worker.rounds().gradient_step()) step->ready(next, weight);
        // Earlier calls may run while a device computes, so only the caller knows their cost.
        if (offset == 0) count_overhead(worker);
      });
      ready_from_ = next == 0 ? kNothingReady : next;
      if (next == offset) return;
    }
  }

  void offer(double weight, double norm) PACELINE_EXCLUDES(mutex_) {
    await_floor(true);
    use_exchange([&](auto& step) { step.offer(weight, norm); });
  }

  void end_step(const std::vector<float>& sample) PACELINE_EXCLUDES(mutex_) {
    use_exchange([](auto& step) { step.end_work(); });
    await_floor(false);
    const MutexLock lock(mutex_);
    ready_from_ = kNothingReady;
    use_locked([&](Worker& worker) { worker.loop().end_step(sample); });
  }

  // Sends a Sketch or a Calibrated. No task sleeps for the floor, but its time must predict
  // that of a step.
  template <typename Answer>
  void answer_task(Answer answer) PACELINE_EXCLUDES(mutex_) {
    use([&](Worker& worker) {
      const auto of_one =
          static_cast<std::uint64_t>(step_floor_.count()) / worker.script().global_batch;
      for (const protocol::Audit::Task& task : worker.script().assignment.audit.tasks) {
        if (task.index == answer.task && answer.nanoseconds > 0)
          answer.nanoseconds = std::max(answer.nanoseconds, of_one * task.range.count);
      }
      worker.link().send(std::move(answer));
    });
  }

  void abort_step() PACELINE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    ready_from_ = kNothingReady;
    use_locked([](Worker& worker) { worker.loop().abort_step(); });
  }

  // The script goes on from its training loop with this action, which the function returns.
  Action go_on(Action action) {
    if (runtime::take_promotion()) process_.send(cluster::ActsAsMain{});
    return action;
  }

  // The agent stops the run when it hears this from the main worker. So the worker must know of
  // the end before the agent does.
  Action finish(bool is_valid, bool has_failed) PACELINE_EXCLUDES(mutex_) {
    // Nobody keeps this script waiting.
    const runtime::Watchdog::Scope alive(runtime::Watchdog::Kind::Computing);
    const auto ask = [&](Worker& worker) { return worker.loop().finish(is_valid); };
    Action action = Action::Over;
    if (std::exchange(has_finished_, true)) {
      action = await(Action::Over, ask);
    } else {
      use([&](Worker& worker) { action = ask(worker); });
    }
    // The script may become the main one while it waits here.
    if ((runtime::is_main_script() == true || has_failed) &&
        !runtime::Watchdog::instance().is_restarting() && !std::exchange(has_told_agent_, true)) {
      process_.send(cluster::ScriptEnded{has_failed ? ExitCode::Failed : ExitCode::Ok});
    }
    return action;
  }

  void drain() PACELINE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    post(runtime::drain_request());
  }

  core::Stop ending() PACELINE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    while (!ended_ && (worker_->link().ending() || gives_up_)) wait_on(changed_, mutex_);
    return ended_.value_or(core::Stop{ExitCode::Ok, "the worker has not ended"});
  }

  // The worker's memory stays valid, because the script may still have a view of it.
  void leave() PACELINE_EXCLUDES(mutex_) {
    if (!thread_.joinable()) return;
    {
      const MutexLock lock(mutex_);
      give_up({ExitCode::Ok, "the script has ended"});
    }
    thread_.join();
  }

 private:
  static constexpr std::size_t kNothingReady = SIZE_MAX;
  static constexpr auto kMaxWait = std::chrono::milliseconds(100);
  // The first buckets of a large gradient are sent while the worker packs the others.
  static constexpr std::size_t kFloatsAtOnce = std::size_t{1} << 20U;

  Status start(protocol::Enroll script, core::OwnMemory own, const core::ModelDevice& device)
      PACELINE_EXCLUDES(mutex_);

  void drive() PACELINE_EXCLUDES(mutex_) {
    const core::Stop stop = process_.run(*this);
    process_.end(stop);
    const MutexLock lock(mutex_);
    ended_ = stop;
    process_.drop_driver();  // The script may run on for long, and the link must not.
    changed_.notify_all();
  }

  void post(core::Input input) PACELINE_REQUIRES(mutex_) {
    if (!ended_) process_.driver().post(std::move(input));
  }

  template <typename Call>
  void use_locked(const Call& call) PACELINE_REQUIRES(mutex_) {
    try {
      worker_->link().set_time(process_.now());
      call(*worker_);
      if (!worker_->link().has_outputs() || std::exchange(is_posted_, true)) return;
      post(core::TimerFired{core::TimerId::Wake});
    } catch (const std::bad_alloc&) {
      give_up({ExitCode::Refused, "the machine has no more memory: fewer workers need less"});
    } catch (const std::exception& error) {
      give_up({ExitCode::Bug, cat("this is a bug in Paceline: ", error.what())});
    }
  }

  // The worker ends at once, even if it waits for the script.
  void give_up(const core::Stop& stop) PACELINE_REQUIRES(mutex_) {
    if (gives_up_) return;
    gives_up_ = stop;
    post(core::StopRequested{stop.exit_code, stop.why});
  }

  // The run may abort the step meanwhile, which ends the wait.
  void await_floor(bool is_in_exchange) PACELINE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    while (step_floor_ != Duration{} && !ended_ && worker_->rounds().step()) {
      const auto* exchange = worker_->rounds().gradient_step();
      if (is_in_exchange && exchange && exchange->has_outcome()) return;
      const Duration left =
          worker_->rounds().step()->floor(step_floor_, is_in_exchange) - process_.now();
      if (left <= Duration{}) return;
      changed_.wait_for(mutex_, left);
    }
  }

  const runtime::EmbeddedWorker embedded_;
  runtime::RunProcess process_;
  const runtime::GpuFailureReporter reporter_{process_};
  bool has_finished_ = false;    // Used only by the script's thread.
  bool has_told_agent_ = false;  // The same.
  Duration step_floor_{};        // The same.
  Mutex mutex_;
  Condition changed_;
  std::unique_ptr<Worker> worker_ PACELINE_GUARDED_BY(mutex_);
  bool is_posted_ PACELINE_GUARDED_BY(mutex_) = false;       // The loop will fetch the outputs.
  bool has_evaluation_ PACELINE_GUARDED_BY(mutex_) = false;  // One has come since the last wait.
  std::size_t ready_from_ PACELINE_GUARDED_BY(mutex_) = kNothingReady;
  std::optional<core::Stop> gives_up_ PACELINE_GUARDED_BY(mutex_);
  std::optional<core::Stop> ended_ PACELINE_GUARDED_BY(mutex_);  // The driver's result.
  std::thread thread_;
};

}  // namespace paceline::python_bridge
