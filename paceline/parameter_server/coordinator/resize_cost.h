#pragma once

#include <cstddef>
#include <optional>
#include <vector>

namespace paceline::parameter_server {

// Learns how much longer a worker needs for its first pass of a size. A GPU may tune or compile
// kernels for each size, or record a CUDA graph.
class ResizeCost {
 public:
  // Takes a pass over this share of a batch. Returns false if its new size may have made it slow,
  // so that it says nothing about the worker's speed.
  bool observe(double share, double seconds);
  // A pass has no time, for example because it was late. It may have paid for the next one's size.
  void miss() { warm_.reset(); }

  std::size_t measurements() const { return extras_.size(); }
  // Returns the lower median of the newest measurements, or 0 without any. So one slow size of two
  // does not count: torch.compile switches to dynamic shapes at its second size.
  double seconds() const;

 private:
  struct Pass {
    double share = 0;
    double seconds = 0;
  };

  std::vector<double> shares_;
  std::optional<Pass> warm_;  // The newest pass whose size was not new.
  std::vector<double> extras_;
};

}  // namespace paceline::parameter_server
