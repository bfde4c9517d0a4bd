#pragma once

#include <algorithm>
#include <string>
#include <utility>

#include "paceline/cluster/io.h"

namespace paceline::cluster {

// The parts of an agent share one Turn. It knows the time of the current step, and collects the
// step's outputs in order.
//
// No part sets a timer. Each part compares its state with the map in every step, and asks
// has_come() about its deadlines. So the agent wakes up exactly when an answer would change.
struct Turn {
  Time now{};               // It leaves out the freezes of this process.
  Time real_time{};         // For statistics and the token's lifetime.
  Time wake = Time::max();  // The earliest deadline that has not come yet.
  Outputs outputs = {};

  bool has_come(Time deadline) {
    if (now < deadline) wake = std::min(wake, deadline);
    return now >= deadline;
  }
  template <typename Effect>
  void emit(Effect&& effect) {
    outputs.emplace_back(std::forward<Effect>(effect));
  }
  void notify(std::string text, core::Topic topic = {}) { emit(Notify{std::move(text), topic}); }
};

}  // namespace paceline::cluster
