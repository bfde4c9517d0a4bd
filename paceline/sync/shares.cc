#include "paceline/sync/shares.h"

#include <algorithm>
#include <cmath>
#include <iterator>
#include <numeric>
#include <utility>

#include "paceline/base/median.h"

namespace paceline::sync {
namespace {

constexpr std::size_t kStepsRemembered = 21;
constexpr std::ptrdiff_t kStepsOfNewSpeed = 3;
constexpr double kJump = 1.5;  // Ratio between a step and its prediction that counts as a jump.
constexpr double kMaxJumps = 0.075;  // Share of the steps with a jump, up to which shares follow.
constexpr double kLongStep = 1;      // seconds. Two such steps are enough to judge a worker.

bool are_close(std::uint64_t a, std::uint64_t b) { return 3 * std::max(a, b) < 4 * std::min(a, b); }

// Each worker takes as many grains as it computes by the deadline. If the batch has no room for
// the minimum parts of all, only the largest parts count. `min_part` is a multiple of `grain`.
std::vector<std::uint64_t> fill_until(double deadline, const Batching& batch,
                                      std::span<const Capability> workers) {
  std::vector<std::uint64_t> parts;
  for (const Capability& worker : workers) {
    const double fits = std::clamp((deadline - worker.time.fixed) / worker.time.per_sample, 0.0,
                                   static_cast<double>(std::min(worker.capacity, batch.samples)));
    const std::uint64_t part = static_cast<std::uint64_t>(fits) / batch.grain * batch.grain;
    parts.push_back(part >= batch.min_part ? part : 0);
  }
  const std::uint64_t max_parts = batch.samples / batch.min_part;
  if (max_parts >= parts.size()) return parts;
  std::vector<std::size_t> order(parts.size());
  std::iota(order.begin(), order.end(), std::size_t{0});
  const auto rest = order.begin() + static_cast<std::ptrdiff_t>(max_parts);
  std::ranges::nth_element(order, rest, {}, [&](std::size_t w) { return std::pair(~parts[w], w); });
  std::for_each(rest, order.end(), [&](std::size_t w) { parts[w] = 0; });
  return parts;
}

std::uint64_t total_of(const std::vector<std::uint64_t>& parts) {
  return std::accumulate(parts.begin(), parts.end(), std::uint64_t{0});
}

// Takes the surplus from the workers that end last.
void drop_surplus(std::vector<std::uint64_t>& parts, const Batching& batch,
                  std::span<const Capability> workers) {
  for (std::uint64_t total = total_of(parts); total > batch.samples;) {
    const std::uint64_t surplus = total - batch.samples;
    std::optional<std::size_t> last;
    for (std::size_t w = 0; w < parts.size(); ++w) {
      const bool may_shrink =
          parts[w] > 0 && (parts[w] <= surplus || parts[w] >= batch.min_part + batch.grain);
      if (!may_shrink) continue;
      if (!last || workers[w].time.of(parts[w]) >= workers[*last].time.of(parts[*last])) last = w;
    }
    const bool is_min_part = parts[*last] < batch.min_part + batch.grain;
    const std::uint64_t taken = is_min_part ? parts[*last] : batch.grain;
    parts[*last] -= taken;
    total -= taken;
  }
}

std::optional<Shares> divide_by_grains(Batching batch, std::span<const Capability> workers) {
  batch.min_part = (batch.min_part + batch.grain - 1) / batch.grain * batch.grain;
  double early = 0;
  double late = 0;
  for (const Capability& worker : workers) late = std::max(late, worker.time.of(batch.samples + 1));
  if (total_of(fill_until(late, batch, workers)) < batch.samples) return std::nullopt;
  for (int i = 0; i < 64; ++i) {
    const double middle = (early + late) / 2;
    (total_of(fill_until(middle, batch, workers)) < batch.samples ? early : late) = middle;
  }
  std::vector<std::uint64_t> parts = fill_until(late, batch, workers);
  drop_surplus(parts, batch, workers);
  return Shares{parts, step_seconds(parts, workers)};
}

}  // namespace

void MovingMedian::add(double value) {
  if (recent_.size() == 5) recent_.erase(recent_.begin());
  recent_.push_back(value);
}

double MovingMedian::value() const { return recent_.empty() ? 0 : lower_median(recent_); }

void ResizeTimer::observe(std::uint64_t samples, std::uint64_t steps, double seconds,
                          double total) {
  if (std::ranges::count(sizes_, samples) == 0) {
    if (sizes_.size() == kSizesRemembered) sizes_.erase(sizes_.begin());
    sizes_.push_back(samples);
    if (sizes_.size() > 1) first_ = total - seconds * static_cast<double>(steps - 1);
    if (steps == 1) return;
  }
  if (!first_ || samples != sizes_.back()) return;
  costs_.add(std::max(0.0, *std::exchange(first_, std::nullopt) - seconds));
}

// Small changes of the shares keep what is measured. Otherwise each one would add to the noise.
void StepTimer::change_size(std::uint64_t samples) {
  if (size_ == trusted_size_ && size_ > 0 && (are_close(size_, samples) || is_erratic())) {
    const StepTime time = *model();
    for (double& seconds : recent_) seconds *= time.of(samples) / time.of(size_);
    times_.erase(size_);
    times_[trusted_size_ = samples] = time.of(samples);
  } else {
    recent_.clear();
  }
  size_ = samples;
}

void StepTimer::count_jump(double slowdown) {
  const bool is_far = std::max(slowdown, 1 / slowdown) > kJump;
  const bool begins = !std::exchange(has_jumped_, is_far) && is_far;
  jumps_ += ((begins ? 1 : 0) - jumps_) / (2 * kStepsRemembered);
}

bool StepTimer::is_erratic() const { return jumps_ > kMaxJumps; }

bool StepTimer::has_new_speed() const {
  if (std::ssize(recent_) < 2 * kStepsOfNewSpeed || is_erratic()) return false;
  const auto newest = recent_.end() - kStepsOfNewSpeed;
  const double usual = lower_median(std::span(recent_.begin(), newest));
  const double margin = 1.1 + 2 * noise_;
  const auto [min_recent, max_recent] = std::minmax_element(newest, recent_.end());
  return *min_recent > usual * margin || *max_recent < usual / margin;
}

void StepTimer::observe(std::uint64_t samples, double seconds) {
  if (samples == 0 || !(seconds > 0)) return;
  if (const std::optional<StepTime> time = model()) count_jump(seconds / time->of(samples));
  if (samples != size_) change_size(samples);
  const bool was_full = recent_.size() == kStepsRemembered;
  if (was_full) recent_.erase(recent_.begin());
  recent_.push_back(seconds);
  const bool is_new_speed = has_new_speed();
  if (is_new_speed) recent_.erase(recent_.begin(), recent_.end() - kStepsOfNewSpeed);
  const double time = lower_median(recent_);
  if (recent_.size() < (time < kLongStep ? 3U : 2U)) return;

  std::vector<double> deviations;
  for (const double each : recent_) deviations.push_back(std::abs(each / time - 1));
  const double trust = static_cast<double>(recent_.size()) / kStepsRemembered;
  noise_ += trust * (lower_median(deviations) - noise_);
  // Until the median has settled, its moves say nothing about the other sizes.
  const auto known = times_.find(samples);
  if (known != times_.end() && (was_full || is_new_speed || samples != trusted_size_)) {
    const double change = time / known->second;
    for (auto& [size, then] : times_) then *= change;
  }
  if (!calibrations_.contains(samples)) {
    for (const auto& [size, then] : std::exchange(calibrations_, {})) times_[size] = then;
  }
  times_[trusted_size_ = samples] = time;
  const std::uint64_t smallest = times_.begin()->first;
  const std::uint64_t largest = times_.rbegin()->first;
  std::erase_if(times_, [&](const auto& each) {
    return each.first != smallest && each.first != largest && each.first != samples;
  });
}

// A small size is often known only from the slow first steps, so the steepest slope counts.
std::optional<double> StepTimer::steepest_slope() const {
  if (times_.empty()) return std::nullopt;
  const double time = times_.at(trusted_size_);
  // Even the first step of a larger size counts. Otherwise the worker would seem too slow for that
  // size, and would lose it again before it is trusted.
  std::map<std::uint64_t, double> times = times_;
  if (size_ > trusted_size_) times.try_emplace(size_, std::ranges::min(recent_));
  std::optional<double> steepest;
  for (const auto& [other, seconds] : times) {
    if (are_close(other, trusted_size_)) continue;  // Close sizes would turn noise into a slope.
    // A fixed part counts only as far as the noise cannot explain it.
    const double then = seconds * (other > trusted_size_ ? 1 + noise_ : 1 / (1 + noise_));
    const double distance = static_cast<double>(other) - static_cast<double>(trusted_size_);
    steepest = std::max(steepest.value_or(0), (then - time) / distance);
  }
  return steepest;
}

std::optional<StepTime> StepTimer::model() const {
  if (times_.empty()) return std::nullopt;
  const auto size = static_cast<double>(trusted_size_);
  const double time = times_.at(trusted_size_);
  const double slope =
      std::clamp(steepest_slope().value_or(HUGE_VAL), time / size / 100, time / size);
  return StepTime{time - slope * size, slope};
}

double step_seconds(std::span<const std::uint64_t> shares, std::span<const Capability> workers) {
  double seconds = 0;
  for (std::size_t w = 0; w < shares.size(); ++w) {
    if (shares[w] > 0) seconds = std::max(seconds, workers[w].time.of(shares[w]));
  }
  return seconds;
}

std::optional<Shares> divide(const Batching& batch, std::span<const Capability> workers) {
  const std::uint64_t min_part =
      std::max<std::uint64_t>(std::min(batch.min_part, batch.samples), 1);
  const std::optional<Shares> fine =
      divide_by_grains({batch.samples, min_part, batch.multiple}, workers);
  if (!fine) return fine;
  const auto within = [&](double cost, std::uint64_t fewest, std::uint64_t grain) {
    std::optional<Shares> found;
    grain = std::lcm(grain, batch.multiple);
    if (batch.samples % grain == 0)
      found = divide_by_grains({batch.samples, fewest, grain}, workers);
    return found && found->seconds <= cost * fine->seconds ? found : std::nullopt;
  };
  std::optional<Shares> coarse;
  if (batch.grain > 1) coarse = within(1.1, min_part, batch.grain);
  if (!coarse && batch.prefers_pairs) coarse = within(1.02, min_part, 2);
  if (!coarse && batch.small_part() > batch.min_part) coarse = within(1.02, batch.small_part(), 1);
  return coarse ? coarse : fine;
}

}  // namespace paceline::sync
