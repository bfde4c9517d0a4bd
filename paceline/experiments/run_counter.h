#pragma once

#include <cstddef>
#include <mutex>

#include "paceline/base/text.h"
#include "paceline/launch/console/progress_bar.h"

namespace paceline::experiments {

// Shows the progress of several runs in one bar.
class RunCounter {
 public:
  explicit RunCounter(std::size_t all) : all_(all) {}

  // Any thread may add whole runs or a part of one.
  void add(double runs) {
    const std::lock_guard lock(mutex_);
    done_ += runs;
    bar_.show(cat("simulating ", counted(all_, "run")), done_ / static_cast<double>(all_));
  }

 private:
  std::mutex mutex_;
  double done_ = 0;
  std::size_t all_;
  launch::ProgressBar bar_;
};

}  // namespace paceline::experiments
