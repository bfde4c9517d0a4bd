#include "paceline/sim/speed.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "paceline/base/check.h"

namespace paceline::sim {
namespace {

double nanoseconds_of(Duration duration) { return static_cast<double>(duration.count()); }

Duration bounded(double nanoseconds, Duration max_duration) {
  if (!(nanoseconds >= 1)) return Duration{1};  // This catches NaN too.
  if (nanoseconds >= nanoseconds_of(max_duration)) return max_duration;
  return Duration{static_cast<std::int64_t>(nanoseconds + 0.5)};
}

// Draws an exponential number with mean 1, as -ln of a uniform number in (0, 1].
double standard_exponential(Rng& rng) { return -std::log(1 - rng.unit()); }

struct Mean {
  double operator()(const Constant& d) const { return nanoseconds_of(d.value); }
  double operator()(const Uniform& d) const {
    return (nanoseconds_of(d.low) + nanoseconds_of(d.high)) / 2;
  }
  double operator()(const Normal& d) const { return nanoseconds_of(d.mean); }
  double operator()(const Lognormal& d) const { return nanoseconds_of(d.mean); }
  double operator()(const Exponential& d) const { return nanoseconds_of(d.mean); }
  double operator()(const Pareto& d) const {
    return nanoseconds_of(d.scale) * d.alpha / (d.alpha - 1);
  }
  double operator()(const Trace& d) const {
    double sum = 0;
    for (std::size_t i = d.once; i < d.steps->size(); ++i) sum += nanoseconds_of((*d.steps)[i]);
    return sum / static_cast<double>(d.steps->size() - d.once);
  }
};

}  // namespace

Trace trace_of(std::vector<Duration> steps, std::size_t once) {
  PACELINE_CHECK(steps.size() > once, "a trace of at least one step that comes again");
  return {std::make_shared<const std::vector<Duration>>(std::move(steps)), once};
}

Duration mean_of(const Distribution& distribution) {
  return bounded(std::visit(Mean{}, distribution.of), kLongestStep);
}

StepClock::StepClock(const Speed& speed, Rng rng, const Rng& run) : speed_(&speed), rng_(rng) {
  for (const Together& each : speed.together) together_.push_back({run.stream(each.group)});
}

Duration StepTime::rest_of_stall(Duration elapsed) const {
  if (elapsed < stall_begins) return {};
  return std::max(std::min(stall_begins + stalled, length) - elapsed, Duration{});
}

StepTime StepClock::next_step(Time now, double part, std::uint32_t passes) {
  double took = std::visit([this](const auto& kind) { return draw(kind); }, speed_->step.of);
  if (speed_->jitter > 0) took *= 1 + speed_->jitter * (2 * rng_.unit() - 1);
  took *= straggling() * drifting(now) * slowed_together(now);
  for (const SlowPhase& phase : speed_->slow) {
    if (now >= phase.from && now < phase.until) took *= phase.factor;
  }
  if (part != 1) {
    const double fixed = std::min(
        1.0, nanoseconds_of(speed_->fixed) / std::max(1.0, nanoseconds_of(mean_of(speed_->step))));
    took *= fixed + (1 - fixed) * part;
  }
  took *= passes;
  const DrawnStalls stalls = stalls_in(took);
  const double stalled = stalls.count * nanoseconds_of(speed_->stalls.length);
  ++steps_;
  // Each step takes at most half of the remaining range of Time, so the time never overflows.
  const Duration longest = std::clamp((Time::max() - now) / 2, Duration{1}, kLongestStep);
  if (stalled == 0) return {bounded(took, longest)};
  return {bounded(took + stalled, longest), bounded(stalls.first, longest),
          bounded(stalled, longest)};
}

double StepClock::draw(const Constant& constant) { return nanoseconds_of(constant.value); }

double StepClock::draw(const Uniform& uniform) {
  return nanoseconds_of(uniform.low) + rng_.unit() * nanoseconds_of(uniform.high - uniform.low);
}

double StepClock::draw(const Normal& normal) {
  constexpr int kTries = 64;  // At least half of all draws are above 0.
  for (int i = 0; i < kTries; ++i) {
    const double drawn =
        nanoseconds_of(normal.mean) + standard_normal() * nanoseconds_of(normal.sigma);
    if (drawn > 0) return drawn;
  }
  return nanoseconds_of(normal.mean);
}

double StepClock::draw(const Lognormal& lognormal) {
  const double sigma = lognormal.sigma;
  return nanoseconds_of(lognormal.mean) * std::exp(sigma * standard_normal() - sigma * sigma / 2);
}

double StepClock::draw(const Exponential& exponential) {
  return nanoseconds_of(exponential.min) +
         nanoseconds_of(exponential.mean - exponential.min) * standard_exponential(rng_);
}

double StepClock::draw(const Pareto& pareto) {
  return nanoseconds_of(pareto.scale) * std::exp(standard_exponential(rng_) / pareto.alpha);
}

double StepClock::draw(const Trace& trace) {
  const std::size_t size = trace.steps->size();
  const std::size_t i =
      steps_ < size ? steps_ : trace.once + (steps_ - trace.once) % (size - trace.once);
  return nanoseconds_of((*trace.steps)[i]);
}

// Marsaglia and Bray's polar method. The second number that it gives is not used.
double StepClock::standard_normal() {
  while (true) {
    const double u = 2 * rng_.unit() - 1;
    const double v = 2 * rng_.unit() - 1;
    const double square = u * u + v * v;
    if (square > 0 && square < 1) return u * std::sqrt(-2 * std::log(square) / square);
  }
}

double StepClock::drifting(Time now) {
  const double sigma = speed_->drift.sigma;
  if (sigma <= 0) return 1;
  const double kept =
      drifted_ ? std::exp(-nanoseconds_of(now - *drifted_) / nanoseconds_of(speed_->drift.over))
               : 0;
  drift_ = kept * drift_ + std::sqrt(1 - kept * kept) * sigma * standard_normal();
  drifted_ = now;
  return std::exp(drift_ + sigma * sigma / 2);  // The drift keeps the long-run speed.
}

double StepClock::slowed_together(Time now) {
  double factor = 1;
  for (std::size_t i = 0; i < together_.size(); ++i) {
    const Together& each = speed_->together[i];
    Episode& episode = together_[i];
    while (episode.until <= now) {
      const auto draw = [&](Duration mean) {
        return bounded(nanoseconds_of(mean) * standard_exponential(episode.rng), kLongestStep);
      };
      episode.from = episode.until + draw(each.every);
      episode.until = episode.from + draw(each.lasts);
    }
    if (now >= episode.from) factor *= each.factor;
  }
  return factor;
}

// Draws the Poisson number of stalls in `work` nanoseconds.
StepClock::DrawnStalls StepClock::stalls_in(double work) {
  constexpr double kMaxDraws = 1000;
  if (speed_->stalls.every <= Duration{}) return {};
  const double mean = work / nanoseconds_of(speed_->stalls.every);
  if (mean > kMaxDraws) return {mean};
  double count = 0;
  double next = standard_exponential(rng_);
  const double first = next * nanoseconds_of(speed_->stalls.every);
  while (next < mean) {
    ++count;
    next += standard_exponential(rng_);
  }
  return {count, first};
}

double StepClock::straggling() {
  const Straggler& straggler = speed_->straggler;
  if (straggler.probability <= 0) return 1;
  if (episode_ == 0 && rng_.unit() < straggler.probability) episode_ = straggler.steps;
  if (episode_ == 0) return 1;
  --episode_;
  return straggler.factor;
}

}  // namespace paceline::sim
