#pragma once

#include <algorithm>
#include <cstdint>
#include <map>
#include <vector>

#include "paceline/base/ids.h"

namespace paceline::parameter_server {

// Measures the gap that SSP bounds: how many pushes a worker is ahead of the slowest worker that
// the policy knows. A worker that joins begins at the clock of the slowest one.
class ClockGap {
 public:
  void joined(WorkerId worker) {
    if (worker.value >= clocks_.size()) clocks_.resize(worker.value + std::size_t{1});
    ++counts_[clocks_[worker.value] = counts_.empty() ? 0 : counts_.begin()->first];
  }
  void pushed(WorkerId worker) {
    if (!left(worker)) return;
    const Step clock = ++clocks_[worker.value];
    ++counts_[clock];
    max_ = std::max(max_, clock - counts_.begin()->first);
  }
  // False: no worker is at that worker's clock.
  bool left(WorkerId worker) {
    const auto found = counts_.find(clocks_[worker.value]);
    if (found == counts_.end()) return false;
    if (--found->second == 0) counts_.erase(found);
    return true;
  }
  Step max() const { return max_; }  // right after a push

 private:
  std::vector<Step> clocks_;              // [workers]
  std::map<Step, std::uint32_t> counts_;  // of the workers at each clock
  Step max_ = 0;
};

}  // namespace paceline::parameter_server
