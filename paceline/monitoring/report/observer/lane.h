#pragma once

#include <algorithm>
#include <cstdint>
#include <memory>

#include "paceline/base/time.h"
#include "paceline/monitoring/report/observer/timeline.h"
#include "paceline/protocol/messages.h"

namespace paceline::monitoring {

// A Lane follows one worker for Lanes. Each family of roles has its own kind. A lane holds back the
// changes of the step that is open, because the worker's report may still move them.
class Lane {
 public:
  Lane(Timeline& timeline, std::uint32_t worker) : timeline_(timeline), worker_(worker) {}
  Lane(const Lane&) = delete;
  Lane& operator=(const Lane&) = delete;
  virtual ~Lane() = default;

  // The coordinator has received this about the worker. `servers` hold each push.
  virtual void on_received(Time now, const protocol::Message& message, std::uint32_t servers) = 0;
  // The coordinator has sent this to the worker.
  virtual void on_sent(Time now, const protocol::Message& message) = 0;
  // The servers send the worker the parameters of this step.
  virtual void on_release(Time /*now*/, Step /*step*/) {}
  // Gives the timeline the best guess up to `now`. Later calls cannot change that part.
  virtual void guess(Time now) = 0;

  // Ends the open step. The worker is away, or waits, from now on.
  void set_present(Time now, bool is_present) {
    if (is_present == is_present_) return;
    guess(now);
    is_present_ = is_present;
    forget(now);
    begin(idle(), now);
  }

 protected:
  virtual void forget(Time now) = 0;
  WorkerState idle() const { return is_present_ ? WorkerState::Waiting : WorkerState::Away; }
  bool is_present() const { return is_present_; }
  void begin(WorkerState state, Time at) { timeline_.begin(worker_, state, to_seconds(at)); }
  void end_step(Time at) { timeline_.end_step(worker_, to_seconds(at)); }
  void leave_out(Time from, Time now) {
    timeline_.add_left_out({worker_, to_seconds(from), to_seconds(now)});
  }

  // Returns a duration that a peer has sent, bounded so that sums cannot overflow.
  static Duration reported(std::uint64_t nanoseconds) {
    return Duration(std::min<std::uint64_t>(nanoseconds, 1ULL << 50U));
  }

 private:
  Timeline& timeline_;
  std::uint32_t worker_;
  bool is_present_ = false;
};

std::unique_ptr<Lane> make_policy_lane(Timeline& timeline, std::uint32_t worker);
std::unique_ptr<Lane> make_lockstep_lane(Timeline& timeline, std::uint32_t worker);

}  // namespace paceline::monitoring
