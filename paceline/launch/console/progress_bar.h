#pragma once

#include <chrono>
#include <string_view>

namespace paceline::launch {

// Shows the progress of a long task on standard error. A terminal gets a bar, which vanishes at the
// end. A log gets a line every ten seconds. A short task prints nothing.
class ProgressBar {
 public:
  ProgressBar();
  ~ProgressBar();
  ProgressBar(const ProgressBar&) = delete;
  ProgressBar& operator=(const ProgressBar&) = delete;

  void show(std::string_view activity, double share);  // `share` runs from 0 to 1.

 private:
  bool is_terminal_;
  std::chrono::steady_clock::time_point next_;
  bool is_drawn_ = false;
};

}  // namespace paceline::launch
