#pragma once

#include <cmath>
#include <cstddef>
#include <vector>

namespace paceline::parameter_server {

// The weighted mean of a running mean for each source of losses. A source is a worker, or a
// partition of the data. A loss costs O(1), amortised. The sums are recomputed after as many losses
// as there are sources, so rounding errors stay small. While they are not finite, they are
// recomputed after each loss.
class LossMean {
 public:
  void note(std::size_t source, double loss, double weight = 1) {
    constexpr double kSmoothing = 0.05;
    if (source >= means_.size()) means_.resize(source + 1);
    const Mean before = means_[source];
    const bool is_first = before.weight == 0 || !std::isfinite(before.loss);
    const Mean now{is_first ? loss : before.loss + kSmoothing * (loss - before.loss), weight};
    means_[source] = now;
    sum_ += now.weight * now.loss - before.weight * before.loss;
    weight_ += now.weight - before.weight;
    if (++noted_ >= means_.size() || !std::isfinite(sum_)) sum_up();
  }

  // The source is gone, so its losses no longer count.
  void forget(std::size_t source) {
    if (source >= means_.size()) return;
    means_[source] = {};
    sum_up();
  }

  // Returns 0 before the first loss.
  double value() const { return weight_ == 0 ? 0 : sum_ / weight_; }

 private:
  struct Mean {
    double loss = 0;
    double weight = 0;  // It is 0 until the source's first loss.
  };

  void sum_up() {
    noted_ = 0;
    sum_ = weight_ = 0;
    for (const Mean& mean : means_) {
      sum_ += mean.weight * mean.loss;
      weight_ += mean.weight;
    }
  }

  std::vector<Mean> means_;  // [sources]
  double sum_ = 0;
  double weight_ = 0;
  std::size_t noted_ = 0;  // Losses since sum_up().
};

}  // namespace paceline::parameter_server
