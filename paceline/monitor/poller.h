#pragma once

#include <atomic>
#include <functional>
#include <thread>

#include "paceline/monitor/monitor.h"
#include "paceline/net/proxy.h"
#include "paceline/runtime/frame_log.h"

namespace paceline::monitor {

// A Poller feeds a Monitor through a run's port, as long as it lives. It first fetches the history
// so far, and then new frames about once a second. Nobody may call setenv() meanwhile, because the
// resolver of host names reads the environment.
class Poller {
 public:
  // The poller's own thread calls `on_frame`, for the newest frame of each answer.
  Poller(Monitor& monitor, net::JoinToken run,
         std::function<void(const report::Frame&)> on_frame = {});

  // Returns true if the run's machine is up, but the run did not listen there at the last attempt.
  bool is_refused() const { return is_refused_; }

 private:
  void keep_polling(const std::stop_token& stop);
  Result<report::Json> ask(const report::Json& question, Duration timeout,
                           const std::stop_token& stop);
  // Returns the pause before the next request.
  Result<Duration> fetch_frames(Duration timeout, const std::stop_token& stop);

  Monitor& monitor_;
  const net::JoinToken run_;
  const std::function<void(const report::Frame&)> on_frame_;
  runtime::FrameReader reader_;
  std::atomic<bool> is_refused_ = false;
  std::jthread thread_;
};

}  // namespace paceline::monitor
