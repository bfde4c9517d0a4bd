#pragma once

#include <cmath>
#include <cstddef>
#include <vector>

#include "paceline/base/ids.h"

namespace paceline::core::ps {

// The mean over the workers of a running mean of each one's losses. A loss costs O(1), amortised.
// The sum is recomputed after as many losses as there are workers, so rounding errors stay small.
// While the sum is not finite, it is recomputed after each loss.
class LossMean {
 public:
  explicit LossMean(std::size_t workers) : means_(workers) {}

  void note(WorkerId worker, double loss) {
    constexpr double kWeight = 0.05;
    if (worker.value >= means_.size()) means_.resize(worker.value + std::size_t{1});
    double& mean = means_[worker.value];
    const double before = mean;
    if (before == 0) ++count_;
    mean = before == 0 || !std::isfinite(before) ? loss : before + kWeight * (loss - before);
    if (mean == 0) --count_;
    sum_ += mean - before;
    if (++noted_ >= means_.size() || !std::isfinite(sum_)) sum_up();
  }

  // The worker is gone, so its losses no longer count.
  void forget(WorkerId worker) {
    if (worker.value >= means_.size() || means_[worker.value] == 0) return;
    means_[worker.value] = 0;
    --count_;
    sum_up();
  }

  // Returns 0 before the first loss.
  double value() const { return count_ == 0 ? 0 : sum_ / static_cast<double>(count_); }

 private:
  void sum_up() {
    noted_ = 0;
    sum_ = 0;
    for (const double mean : means_) sum_ += mean;
  }

  std::vector<double> means_;  // [workers] A mean is 0 until the worker's first loss.
  double sum_ = 0;
  std::size_t count_ = 0;  // Number of means that are not 0.
  std::size_t noted_ = 0;  // Losses since sum_up().
};

}  // namespace paceline::core::ps
