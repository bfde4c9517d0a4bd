#include "paceline/monitoring/report/observer/metric_means.h"

#include <algorithm>

namespace paceline::monitoring {

void MetricMeans::add(std::uint32_t worker, std::span<const protocol::Metric> metrics,
                      double seconds) {
  const auto heard = heard_.try_emplace(worker, seconds).first;
  const double before = std::clamp(heard->second, seconds - kShortWait, seconds);
  heard->second = seconds;

  double count = 0;
  for (const protocol::Metric& metric : metrics) {
    // The values are spread over the time since the worker's last report.
    const double logged = std::lerp(before, seconds, ++count / static_cast<double>(metrics.size()));
    if (series_.size() >= kMaxNames && !series_.contains(metric.name) && metric.name != "loss")
      continue;
    Series& series = series_[metric.name];
    series.reached[worker] = metric.step;
    if (series.last_step && metric.step <= *series.last_step) continue;
    if (pending_ == kMaxPending && !series.pending.contains(metric.step)) continue;
    const auto [at, is_new] =
        series.pending.try_emplace(metric.step, Sum{.logged = logged, .arrived = seconds});
    if (is_new) ++pending_;
    Sum& sum = at->second;
    if (metric.name != "loss") sum.open_until = seconds + kQuiet;
    sum.weight += metric.weight;
    // Equal values, such as a learning rate, keep all their digits.
    const double share = metric.weight / sum.weight;
    if (sum.mean != metric.value) sum.mean = sum.mean * (1 - share) + metric.value * share;
  }
}

void MetricMeans::remove(std::uint32_t worker) {
  heard_.erase(worker);
  mark_idle(worker);
}

void MetricMeans::mark_idle(std::uint32_t worker) {
  for (auto& [name, series] : series_) series.reached.erase(worker);
}

std::vector<Point> MetricMeans::take(double seconds, std::uint64_t steps) {
  if (pending_ == kMaxPending) return take_all();
  std::erase_if(heard_, [&](const auto& each) { return seconds - each.second > kLongWait; });
  std::vector<Point> points;
  for (auto& [name, series] : series_) {
    for (auto ahead = series.pending.upper_bound(steps); ahead != series.pending.end(); ++ahead) {
      ahead->second.arrived = std::min(seconds, ahead->second.logged + kMergeWait);
    }
    while (!series.pending.empty() && is_ready(series, seconds))
      points.push_back(pop(name, series));
  }
  return points;
}

std::vector<Point> MetricMeans::take_all() {
  std::vector<Point> points;
  for (auto& [name, series] : series_) {
    while (!series.pending.empty()) points.push_back(pop(name, series));
  }
  return points;
}

bool MetricMeans::is_ready(Series& series, double seconds) const {
  const std::uint64_t step = series.pending.begin()->first;
  const Sum& sum = series.pending.begin()->second;
  if (series.pending.size() == 1 && seconds < sum.open_until) return false;
  const double arrived = sum.arrived;
  const double waited = seconds - arrived;
  const auto is_behind = [&](const auto& each) { return each.second < step; };
  if (waited >= kLongWait) std::erase_if(series.reached, is_behind);
  if (std::ranges::any_of(series.reached, is_behind)) return false;
  return waited >= kLongWait || std::ranges::all_of(heard_, [&](const auto& each) {
           return series.reached.contains(each.first) || each.second >= arrived + kShortWait;
         });
}

Point MetricMeans::pop(const std::string& name, Series& series) {
  const auto [step, sum] = *series.pending.begin();
  series.pending.erase(series.pending.begin());
  --pending_;
  series.last_step = step;
  series.last_seconds = std::max(series.last_seconds, sum.logged);
  return {name, step, series.last_seconds, sum.mean, sum.weight};
}

}  // namespace paceline::monitoring
