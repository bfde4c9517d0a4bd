#pragma once

#include <chrono>
#include <string>
#include <utility>

#include "paceline/core/io.h"

namespace paceline::core {

// The parts of a role share one outbox. It knows the time of the current step, and collects the
// step's outputs in order.
class Outbox {
 public:
  // The role calls this at the start of each step. `outputs` must outlive the step.
  void begin(Time now, Outputs& outputs) {
    now_ = now;
    outputs_ = &outputs;
  }
  Time now() const { return now_; }
  // Deadlines use now(), which leaves out freezes. Statistics use the real time, so a role that has
  // some passes on each Resumed.
  Time real_time() const { return now_ + frozen_; }
  void take(const Resumed& resumed) { frozen_ += resumed.freeze; }

  template <typename Effect>
  void emit(Effect&& effect) {
    outputs_->emplace_back(std::forward<Effect>(effect));
  }
  void send(NodeId to, protocol::Message message, Payload payload = nullptr) {
    emit(Send{to, std::move(message), std::move(payload)});
  }
  void log(Level level, std::string text, Topic topic = {}) {
    emit(Log{level, std::move(text), topic});
  }

 private:
  Time now_{};
  Duration frozen_{};
  Outputs* outputs_ = nullptr;
};

// Time that a script may take for its imports, its model and its data without a remark.
inline constexpr Duration kUsualStart = std::chrono::seconds(90);

// Limits a log line about a long wait to one in each period.
class Reminder {
 public:
  explicit Reminder(Time now = {}, Duration period = std::chrono::seconds(10))
      : last_(now), period_(period) {}

  bool is_due(Time now) {
    if (now - last_ < period_) return false;
    last_ = now;
    return true;
  }

 private:
  Time last_;
  Duration period_;
};

}  // namespace paceline::core
