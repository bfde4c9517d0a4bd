#include "paceline/monitoring/report/history/curve.h"

#include <algorithm>
#include <charconv>
#include <cmath>

namespace paceline::monitoring {
namespace {

constexpr double kMaxCount = 9e15;  // A double, and so a browser, holds such integers exactly.

// Shortest pause that counts as a silence: in seconds, and as a multiple of the curve's usual one.
constexpr double kSilenceSeconds = 10;
constexpr double kSilenceFactor = 10;

// Seven digits are all that a float32 has, and they halve the JSON.
double seven_digits(double value) {
  char text[32];
  const char* end = std::to_chars(text, std::end(text), value, std::chars_format::general, 7).ptr;
  std::from_chars(text, end, value);
  return value;
}

}  // namespace

void Curve::Entry::absorb(const Entry& next) {
  end = next.end;
  count += next.count;
  weight += next.weight;
  if (next.count > 0) {
    seconds = std::lerp(seconds, next.seconds, next.count / count);
    step = std::lerp(step, next.step, next.count / count);
  }
  if (next.weight > 0) value = std::lerp(value, next.value, next.weight / weight);
}

void Curve::add(double seconds, double step, double value, double weight) {
  step = std::clamp(step, 0.0, kMaxCount);
  if (!entries_.empty()) {
    const double last = entries_.back().end;
    seconds = std::max(seconds, last);
    const double pause = seconds - last;
    const double usual = std::max(last_pause_, (last - entries_.front().begin) / count_);
    if (count_ >= kSilenceFactor && pause > max_seconds_ &&
        pause > std::max(kSilenceSeconds, kSilenceFactor * usual)) {
      append({.begin = last, .end = seconds, .seconds = last + pause / 2, .step = last_step_});
    }
    last_pause_ = pause;
  }
  Entry entry{.begin = seconds, .end = seconds, .count = 1, .seconds = seconds, .step = step};
  if (std::isfinite(value)) {
    entry.weight = weight > 0 ? std::min(weight, kMaxCount) : 1;
    entry.value = value;
  }
  ++count_;
  // A roll-back, and the first value that is not finite, show at once.
  if (!entries_.empty() && fit_together(entries_.back(), entry) && step >= last_step_ &&
      (entries_.back().weight > 0) == (entry.weight > 0)) {
    entries_.back().absorb(entry);
  } else {
    append(entry);
  }
  last_step_ = step;
}

bool Curve::fit_together(const Entry& entry, const Entry& next) const {
  return entry.count + next.count <= max_count_ && next.end - entry.begin <= max_seconds_;
}

void Curve::append(const Entry& entry) {
  if (entries_.size() == kMaxEntries) thin_out();
  entries_.push_back(entry);
}

void Curve::thin_out() {
  const double seconds = entries_.back().end - entries_.front().begin;
  for (double parts = kMaxEntries; entries_.size() > kMaxEntries * 7 / 8; parts *= 0.95) {
    max_count_ = std::max(max_count_, count_ / parts);
    max_seconds_ = std::max(max_seconds_, seconds / parts);
    std::size_t last = 0;
    for (std::size_t i = 1; i < entries_.size(); ++i) {
      if (fit_together(entries_[last], entries_[i])) {
        entries_[last].absorb(entries_[i]);
      } else {
        entries_[++last] = entries_[i];
      }
    }
    entries_.resize(last + 1);
  }
}

Json Curve::to_json() const {
  Json seconds = Json::array();
  Json steps = Json::array();
  Json values = Json::array();
  Json counts = Json::array();
  for (const Entry& entry : entries_) {
    // The last entry stands at the newest point, so that the curve of a long run still moves.
    const bool is_last = &entry == &entries_.back();
    seconds.push_back(round_seconds(is_last ? entry.end : entry.seconds));
    steps.push_back(std::llround(is_last ? last_step_ : entry.step));
    values.push_back(entry.weight > 0 ? Json(seven_digits(entry.value)) : Json());
    counts.push_back(std::llround(entry.count));
  }
  return {{"seconds", std::move(seconds)},
          {"steps", std::move(steps)},
          {"values", std::move(values)},
          {"counts", std::move(counts)}};
}

Curve Curve::from_json(const Json& json) {
  const Json& seconds = list(json, "seconds");
  const Json& steps = list(json, "steps");
  const Json& values = list(json, "values");
  const Json& counts = list(json, "counts");
  Curve curve;
  for (std::size_t i = 0; i < std::min({seconds.size(), steps.size(), values.size()}); ++i) {
    const auto at = as_number(seconds[i]);
    const auto step = as_number(steps[i]);
    const double last = curve.entries_.empty() ? 0 : curve.entries_.back().end;
    if (!at || !step || !(*at >= last && *at <= kMaxSeconds)) continue;
    const double count =
        std::clamp(i < counts.size() ? as_number(counts[i]).value_or(1) : 1, 0.0, kMaxCount);
    const auto value = as_number(values[i]);
    curve.count_ += count;
    curve.last_step_ = std::clamp(*step, 0.0, kMaxCount);
    curve.last_pause_ = *at - last;
    curve.append({.begin = curve.entries_.empty() ? *at : last,
                  .end = *at,
                  .count = count,
                  .seconds = *at,
                  .step = curve.last_step_,
                  .weight = value ? count : 0,
                  .value = value.value_or(0)});
  }
  return curve;
}

}  // namespace paceline::monitoring
