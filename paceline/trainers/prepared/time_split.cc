#include "paceline/trainers/prepared/time_split.h"

#include <algorithm>
#include <cmath>

namespace paceline::trainers {

bool are_in_order(const NumberProfile& times) {
  constexpr std::uint64_t kMinRows = 20;
  constexpr double kMaxDisorder = 0.25;  // A random order has 0.5.
  return times.count() >= kMinRows && !times.is_constant() && times.disorder() <= kMaxDisorder;
}

TimeSplit::TimeSplit(std::size_t position, bool has_dates, std::size_t groups)
    : position_(position), has_dates_(has_dates), groups_(groups) {}

std::optional<TimeSplit::Moment> TimeSplit::moment_of(const ChainedRows& rows,
                                                      std::uint64_t row) const {
  const std::optional<double> time = has_dates_ ? rows.date(position_) : rows.number(position_);
  if (!time || !std::isfinite(*time)) return std::nullopt;
  return Moment{*time, row};
}

void TimeSplit::add(const ChainedRows& rows, std::uint64_t row) {
  constexpr std::size_t kMaxMoments = 1U << 20U;
  const std::optional<Moment> moment = moment_of(rows, row);
  if (!moment) return;
  Group& group = groups_[rows.file() % groups_.size()];
  ++group.rows;
  if (group.sample.size() < kMaxMoments / groups_.size()) {
    group.sample.push_back(*moment);
  } else if (const std::uint64_t slot = rng_.below(group.rows); slot < group.sample.size()) {
    group.sample[slot] = *moment;
  }
}

void TimeSplit::finish(double share, std::optional<std::uint64_t> max_rows) {
  double rows = 0;
  for (const Group& group : groups_) rows += static_cast<double>(group.rows);
  if (max_rows && rows > 0) share = std::min(share, static_cast<double>(*max_rows) / rows);
  for (Group& group : groups_) {
    std::vector<Moment> sample = std::exchange(group.sample, {});
    const auto size = static_cast<double>(sample.size());
    const auto held_out = static_cast<std::ptrdiff_t>(std::min(std::round(share * size), size - 1));
    if (held_out <= 0) continue;
    const auto first = sample.end() - held_out;
    std::ranges::nth_element(sample, first);
    group.first_held_out = *first;
  }
}

Split TimeSplit::split_of(const ChainedRows& rows, std::uint64_t row) const {
  const std::optional<Moment>& first = groups_[rows.file() % groups_.size()].first_held_out;
  const std::optional<Moment> moment = moment_of(rows, row);
  return first && moment && *moment >= *first ? Split::Test : Split::Train;
}

}  // namespace paceline::trainers
