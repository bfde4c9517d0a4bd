#pragma once

namespace paceline::kernels {

// Holds the factors of one update, where d is its gradient (with weight decay) and v the velocity:
//   w <- w - lr (carried v + displaced d),  v <- kept v + entered d.
// The usual rule is carried = kept = momentum, displaced = entered = 1.
struct Momentum {
  float carried = 0;
  float displaced = 1;
  float kept = 0;
  float entered = 1;
  bool operator==(const Momentum&) const = default;
};

}  // namespace paceline::kernels
