#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <optional>
#include <variant>
#include <vector>

#include "paceline/core/outbox.h"

namespace paceline::parameter_server {

// Measures how long an update keeps a server busy, with the parameters that it then sends.
//
// A role sees the time only when a step begins. So the timer asks for another step at once, and the
// update lasts until that step.
class UpdateTimer {
 public:
  // The server is about to carry out the decision.
  void start(const protocol::Decide& decide, core::Outbox& out) {
    if (decide.updates.empty()) return;
    running_ = {out.now(), static_cast<Duration::rep>(decide.updates.size())};
    out.emit(core::SetTimer{core::TimerId::Update, out.now()});
  }

  // Call it at the start of each step. A long update looks like a freeze, which `now` leaves out.
  void stop(Time now, const core::Input& input) {
    if (!running_) return;
    const auto* resumed = std::get_if<core::Resumed>(&input);
    const Duration freeze = resumed != nullptr ? resumed->freeze : Duration{};
    recent_.push_back((now - running_->since + freeze) / running_->updates);
    running_.reset();
    if (recent_.size() > kRemembered) recent_.pop_front();
    if (recent_.size() < 2) return;  // The first update also touches new memory.
    std::vector<Duration> sorted(recent_.begin(), recent_.end());
    std::ranges::sort(sorted);
    usual_ = sorted[(sorted.size() - 1) / 3];  // Other processes can only lengthen an update.
  }

  // Returns 0 before the second measurement.
  std::uint64_t usual_nanoseconds() const { return static_cast<std::uint64_t>(usual_.count()); }

 private:
  static constexpr std::size_t kRemembered = 9;
  struct Running {
    Time since{};
    Duration::rep updates = 1;
  };

  std::optional<Running> running_;
  std::deque<Duration> recent_;
  Duration usual_{};
};

}  // namespace paceline::parameter_server
