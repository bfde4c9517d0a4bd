#pragma once

#include <chrono>
#include <cstddef>
#include <mutex>

namespace paceline::experiments {

// Says on standard error how many runs are done, if they take more than some seconds.
class RunCounter {
 public:
  explicit RunCounter(std::size_t all);
  ~RunCounter();
  RunCounter(const RunCounter&) = delete;
  RunCounter& operator=(const RunCounter&) = delete;
  void add(double runs);  // Any thread may add whole runs or a part of one.

 private:
  std::mutex mutex_;
  double done_ = 0;
  std::size_t all_;
  bool is_terminal_;
  std::chrono::steady_clock::time_point next_;  // Time of the next print.
  bool has_told_ = false;
};

}  // namespace paceline::experiments
