#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <span>
#include <vector>

// With equal parts, each step lasts as long as the slowest worker needs. Parts in proportion to
// samples per second are not right either, because a step also has a fixed time that does not
// shrink with its part. So StepTimer learns both times of each worker, and divide() uses them.
//
// This file divides a batch among heterogeneous workers so that they end together.
//
// Source: the model of a step's time is that of Cannikin (Nie et al. 2024, arXiv 2402.05302).
namespace paceline::sync {

// A step on n samples takes `fixed + n * per_sample` seconds.
struct StepTime {
  double fixed = 0;
  double per_sample = 0;  // above 0

  double of(std::uint64_t samples) const {
    return fixed + per_sample * static_cast<double>(samples);
  }
};

// The lower median of the newest five values, or 0 without any.
class MovingMedian {
 public:
  void add(double value);
  double value() const;

 private:
  std::vector<double> recent_;
};

// Learns one worker's StepTime from its steps. Steps of different sizes give the ratio of the two
// parts. The newest steps give the scale. Medians keep noise out, and single slow steps such as the
// first one. Three steps in a row that are far from the median show a new speed. But if the speed
// jumps every few steps, each jump is over before new shares could pay. Then only the median
// counts.
class StepTimer {
 public:
  void observe(std::uint64_t samples, double seconds);
  // Takes a time that needs no further steps. It counts once steps of another size are trusted.
  void calibrate(std::uint64_t samples, double seconds) { calibrations_[samples] = seconds; }
  // Null until the steps so far can be trusted. With one size, the fixed part is 0.
  std::optional<StepTime> model() const;
  bool knows_fixed_time() const { return steepest_slope().has_value(); }

 private:
  void change_size(std::uint64_t samples);
  void count_jump(double slowdown);
  bool is_erratic() const;
  std::optional<double> steepest_slope() const;  // Null with only one size.
  bool has_new_speed() const;

  std::uint64_t size_ = 0;                 // Size of the newest steps.
  std::vector<double> recent_;             // Durations of the newest steps.
  double noise_ = 0;                       // Usual relative deviation from the median.
  double jumps_ = 0;                       // Recent share of the steps with which a jump has begun.
  bool has_jumped_ = false;                // The newest step was far from the model.
  std::uint64_t trusted_size_ = 0;         // The newest size in `times_`.
  std::map<std::uint64_t, double> times_;  // The smallest, largest and newest size.
  std::map<std::uint64_t, double> calibrations_;
};

inline constexpr std::size_t kSizesRemembered = 64;

// Learns how much longer a process needs for its first step of a size. A GPU may compile kernels
// for each size. The very first step also warms up, so it does not count.
class ResizeTimer {
 public:
  // A round had `steps` steps of `samples`. They took `total` seconds, and a usual one `seconds`.
  void observe(std::uint64_t samples, std::uint64_t steps, double seconds, double total);
  double seconds() const { return costs_.value(); }
  const std::vector<std::uint64_t>& sizes() const { return sizes_; }  // The sizes that it has had.

 private:
  std::vector<std::uint64_t> sizes_;
  std::optional<double> first_;  // Seconds of the only step of the newest size.
  MovingMedian costs_;
};

struct Capability {
  StepTime time;
  std::uint64_t capacity = 1;  // Maximum number of samples that the worker takes in a step.
};

struct Batching {
  std::uint64_t samples = 1;   // Size of the whole batch.
  std::uint64_t min_part = 1;  // Minimum number of samples in a part that is not empty.
  std::uint64_t grain = 1;     // Parts are multiples of it if that costs at most a tenth.
  std::uint64_t multiple = 1;  // Parts are always multiples of it. It divides `samples`.
  // Parts are even, or else larger than 1, if that costs at most 2%. Some scripts need that.
  bool prefers_pairs = false;

  bool allows(std::uint64_t part) const { return part >= min_part && part % multiple == 0; }
  // Returns the part for a worker that should get little, such as a new one.
  std::uint64_t small_part() const {
    return prefers_pairs && min_part == 1 && samples >= 8 ? 2 : min_part;
  }
};

struct Shares {
  std::vector<std::uint64_t> samples;  // [workers] The parts of the batch.
  double seconds = 0;                  // Time until the last worker ends.
};

// Finds the shares with which the last worker ends soonest. A worker that would delay the others
// even with the minimum part gets 0. Returns null if the capacities do not cover the batch. The
// cost is O(workers * 64).
std::optional<Shares> divide(const Batching& batch, std::span<const Capability> workers);

// Returns when the last worker ends with these shares.
double step_seconds(std::span<const std::uint64_t> shares, std::span<const Capability> workers);

}  // namespace paceline::sync
