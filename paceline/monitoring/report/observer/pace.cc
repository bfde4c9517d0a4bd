#include "paceline/monitoring/report/observer/pace.h"

#include <algorithm>
#include <cmath>
#include <utility>

namespace paceline::monitoring {

void Rate::update(double seconds, double count) {
  constexpr double kWindow = 10;
  now_ = seconds;
  if (!readings_.empty() && count < readings_.back().count) readings_.clear();  // It rolled back.
  if (readings_.empty() || count > readings_.back().count) readings_.push_back({seconds, count});
  while (readings_.size() > 2 && readings_.back().seconds - readings_[1].seconds >= kWindow) {
    readings_.pop_front();
  }
}

std::optional<double> Rate::per_second() const {
  constexpr double kStandstill = 10;
  if (readings_.size() < 2) return std::nullopt;
  const double measured = readings_.back().seconds - readings_.front().seconds;
  if (measured <= 0) return std::nullopt;
  const double usual_gap = measured / static_cast<double>(readings_.size() - 1);
  const double overdue = std::max(0.0, now_ - readings_.back().seconds - 2 * usual_gap);
  if (overdue > kStandstill) return 0.0;
  return (readings_.back().count - readings_.front().count) / (measured + overdue);
}

void Forecast::restart() {
  readings_.clear();
  apart_ = 0;
}

// The first reading is that of the first new step, so neither the start-up nor the steps of an
// earlier run count.
void Forecast::update(double seconds, double step, double epoch_steps) {
  constexpr std::size_t kMaxReadings = 4096;
  constexpr double kLongestLookBack = 3600;
  constexpr double kWeight = 0.25;
  const double before = std::exchange(step_, step).value_or(step);
  if (step < before) restart();
  if (step <= before) return;
  if (!readings_.empty() && seconds - readings_.back().seconds < apart_) return;
  if (readings_.size() == kMaxReadings) {
    for (std::size_t i = 0; i < kMaxReadings / 2; ++i) readings_[i] = readings_[2 * i];
    readings_.resize(kMaxReadings / 2);
    apart_ = (seconds - readings_.front().seconds) / (kMaxReadings / 2.0);
  }
  readings_.push_back({seconds, step});
  if (seconds - readings_.front().seconds < (seconds_per_step_ ? 10 : 2)) return;

  // The first quarter is left out, because the run then still tries its workers.
  const double known = step - readings_.front().count;
  const auto recent =
      std::ranges::lower_bound(readings_, seconds - kLongestLookBack, {}, &Reading::seconds);
  double steps = std::min(0.75 * known, step - std::min(recent, readings_.end() - 2)->count);
  if (epoch_steps > 0 && known >= epoch_steps) {
    steps = std::max(1.0, std::floor(steps / epoch_steps)) * epoch_steps;
  }
  const double measured = (seconds - seconds_at(step - steps)) / steps;
  seconds_per_step_ = std::lerp(seconds_per_step_.value_or(measured), measured, kWeight);
}

double Forecast::seconds_at(double step) const {
  const auto after = std::ranges::lower_bound(readings_.begin() + 1, readings_.end() - 1, step, {},
                                              &Reading::count);
  const Reading& before = *(after - 1);
  return std::lerp(before.seconds, after->seconds,
                   (step - before.count) / (after->count - before.count));
}

}  // namespace paceline::monitoring
