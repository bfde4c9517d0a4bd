#include "paceline/parameter_server/coordinator/link_trial.h"

#include <algorithm>

namespace paceline::parameter_server {
namespace {

// Noise only makes an exchange slower, so the fastest one of these steps counts.
constexpr std::size_t kTrialSteps = 4;
// Consecutive slow steps that end float32 after a passed trial. A busy moment is shorter.
constexpr std::size_t kRelapseSteps = 32;

}  // namespace

LinkTrial::State LinkTrial::release(Time now, Step step, Cost cost) {
  if (!quantized_since_) quantized_since_ = now;
  if (state_ != State::Quantized) {
    judge(now, cost);
  } else if (is_trial_due(now, cost)) {
    state_ = State::Trying;
    float32_.clear();
  }
  was_quantized_[step % 2] = state_ == State::Quantized;
  return state_;
}

// Quick quantized exchanges refute a bad prediction, and so bring the trial forward. So do
// exchanges that are far slower than their bytes, because float32 saves the codec's kernels.
bool LinkTrial::is_trial_due(Time now, Cost cost) const {
  constexpr double kBudget = 0.01;
  constexpr double kExtraBytes = 7;  // Of float32, for each quantized byte.
  if (quantized_.size() < kTrialSteps) return false;
  const double exchange = std::ranges::min(quantized_);
  const double kernels = std::max(exchange - cost.latency - cost.predicted / kExtraBytes, 0.0);
  const double expected = std::min(cost.predicted, kExtraBytes * exchange) - kernels;
  const double allowed = kBudget * to_seconds(now - quantized_since_.value_or(now));
  return kTrialSteps * std::max(expected, measured_cost_) <= allowed;
}

void LinkTrial::judge(Time now, Cost cost) {
  if (float32_.size() < kTrialSteps) return;
  const double extra = std::ranges::min(float32_) - std::ranges::min(quantized_);
  if (extra < cost.tolerated) {
    state_ = State::Float32;
    return;
  }
  state_ = State::Quantized;
  quantized_since_ = now;
  measured_cost_ = extra;
}

void LinkTrial::exchanged(Step step, double seconds) {
  const bool is_quantized = was_quantized_[step % 2];
  std::deque<double>& exchanges = is_quantized ? quantized_ : float32_;
  exchanges.push_back(seconds);
  if (exchanges.size() > (is_quantized ? kTrialSteps : kRelapseSteps)) exchanges.pop_front();
}

}  // namespace paceline::parameter_server
