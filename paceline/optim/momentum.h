#pragma once

#include <cstdint>
#include <optional>
#include <string_view>

#include "paceline/base/result.h"
#include "paceline/kernels/momentum.h"

// Corrects the momentum when gradients come late. Asynchrony itself acts as momentum, on top of the
// momentum that the user set (Mitliagkas et al., "Asynchrony begets momentum, with an application
// to deep learning", Allerton 2016). Backdating removes this excess. It keeps the
// total distance that a gradient moves the parameters, lr / (1 - momentum). It has no effect
// under BSP, where an update is the mean of all live workers' gradients and no gradient is late.
namespace paceline::optim {

enum class MomentumScale {
  None,  // Applies the momentum once per update, as the papers do.
  // Treats a stale gradient as if it had come on time. The gradient moves the parameters at once as
  // far as it would have by now, and the velocity holds the rest. Momentum counts samples: an
  // update of m pushes of n workers keeps momentum^(m/n).
  Backdated,
};

// Accepts "none" and "backdated".
Result<MomentumScale> parse_momentum_scale(std::string_view name);
std::string_view to_string(MomentumScale scale);

using kernels::Momentum;

// Says how an update differs from a step of one machine. The defaults describe such a step.
struct Backdating {
  double share = 1;   // m/M: its samples / the samples planned for its superstep
  double rate = 1;    // its learning rate / the schedule's; equals `share` with PerSample
  double behind = 0;  // mean staleness of recent pushes, in supersteps
};

// A stale gradient is backdated by this factor times its staleness. A factor of 1 treats it as if
// it had come on time. But the steps in between did not see the gradient either, and a factor above
// 1 learns better (docs/explanation/learning.md).
inline constexpr double kBackdating = 3;

// Averages over about the last kMeanPushes pushes, or over all pushes while there are fewer.
class MeanStaleness {
 public:
  static constexpr std::uint64_t kMeanPushes = 100;
  MeanStaleness() = default;
  // Starts as if it had seen `pushes` pushes with this mean.
  MeanStaleness(double mean, std::uint64_t pushes)
      : mean_(mean), count_(pushes < kMeanPushes ? pushes : kMeanPushes) {}
  void note(double staleness) {
    count_ += count_ < kMeanPushes ? 1 : 0;
    mean_ += (staleness - mean_) / static_cast<double>(count_);
  }
  double value() const { return mean_; }

 private:
  double mean_ = 0;
  std::uint64_t count_ = 0;
};

// Returns the factors of one update, or null if the usual rule applies. Requires 0 <= momentum < 1.
//
// The formulas track the distance that past gradients have yet to move the parameters. An update
// covers the share 1 - k of this remaining distance, where k is the momentum of that update. A new
// gradient adds the distance rate lr / (1 - momentum) and covers the share 1 - e k of it at once,
// where e is the momentum over the backdated time. The velocity, in the usual units, is the
// remaining distance times (1 - momentum) / (momentum lr). So a run can mix updates of one push and
// of many. With Nesterov, the parameters are one superstep's share ahead.
std::optional<Momentum> backdate(double momentum, bool nesterov, const Backdating& update);
// Does the same without Nesterov, and returns the usual factors in place of null.
Momentum momentum_of(double momentum, const Backdating& update);

}  // namespace paceline::optim
