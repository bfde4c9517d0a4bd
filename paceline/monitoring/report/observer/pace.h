#pragma once

#include <deque>
#include <optional>
#include <vector>

// These classes tell how fast a counter grows. All times are seconds.
namespace paceline::monitoring {

struct Reading {
  double seconds = 0;  // Time at which the counter first had the value.
  double count = 0;
};

// A Rate measures the last ten seconds. It measures from one change of the counter to another, so
// steps that take longer than that still have a steady rate.
class Rate {
 public:
  void update(double seconds, double count);
  // Returns 0 if the counter stands still, and null before its first change.
  std::optional<double> per_second() const;

 private:
  std::deque<Reading> readings_;  // Oldest first.
  double now_ = 0;
};

// A Forecast tells how long the remaining steps will take. It looks back over whole epochs, so the
// validation between them counts, and does not make the estimate jump.
class Forecast {
 public:
  // `epoch_steps` is 0 if it is not known.
  void update(double seconds, double step, double epoch_steps);
  // The speed may differ from now on. The old estimate holds until there is a new one.
  void restart();
  std::optional<double> seconds_per_step() const { return seconds_per_step_; }

 private:
  double seconds_at(double step) const;

  std::vector<Reading> readings_;
  double apart_ = 0;  // Least seconds between two kept readings.
  std::optional<double> step_;
  std::optional<double> seconds_per_step_;
};

}  // namespace paceline::monitoring
