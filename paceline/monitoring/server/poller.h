#pragma once

#include <atomic>
#include <chrono>
#include <string>
#include <thread>
#include <vector>

#include "paceline/monitoring/server/monitor.h"
#include "paceline/net/gateway.h"
#include "paceline/runtime/client/frame_log.h"

namespace paceline::monitoring {

// A Poller feeds a Monitor through a run's port, as long as it lives. It first fetches the history
// so far, and then new frames about once a second. If a host does not answer, it asks the others
// that the status has named. Nobody may call setenv() meanwhile, because the resolver of host names
// reads the environment.
class Poller {
 public:
  Poller(Monitor& monitor, net::JoinToken run);

  // Returns true if no host has answered in the last round, and one of them was up but refused.
  bool is_refused() const { return is_refused_; }

 private:
  void keep_polling(const std::stop_token& stop);
  Result<Json> ask_any_host(Duration timeout, const std::stop_token& stop);
  // Returns the pause before the next request.
  Result<Duration> fetch_frames(Duration timeout, const std::stop_token& stop);
  void explain_silence(const std::stop_token& stop);
  void learn_hosts(const Json& status);

  Monitor& monitor_;
  const std::string token_;
  std::vector<std::string> addresses_;              // The address that answered last comes first.
  std::chrono::steady_clock::time_point asked_at_;  // Start of the last request.
  std::chrono::steady_clock::time_point framed_at_ = std::chrono::steady_clock::now();
  Duration frame_pause_{};  // Between the last frame and the next request.
  runtime::FrameReader reader_;
  std::atomic<bool> is_refused_ = false;
  std::jthread thread_;
};

}  // namespace paceline::monitoring
