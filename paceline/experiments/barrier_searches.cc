#include "paceline/experiments/barrier_searches.h"

#include <algorithm>
#include <cmath>
#include <limits>
#include <utility>

namespace paceline::experiments {
namespace {

using Superstep = sync::Superstep<double>;

// `choice` [n] holds the index of each worker's chosen end, counted from 0.
Superstep superstep_of(Ends rows, const std::vector<std::uint32_t>& choice) {
  Superstep step{.index = choice};
  double first = rows[0][choice[0]];
  for (std::size_t p = 0; p < rows.size(); ++p) {
    first = std::min(first, rows[p][choice[p]]);
    step.barrier = std::max(step.barrier, rows[p][choice[p]]);
  }
  step.wait = step.barrier - first;
  for (std::size_t p = 0; p < rows.size(); ++p) {
    step.total_wait += step.barrier - rows[p][choice[p]];
    ++step.index[p];
  }
  return step;
}

bool is_better(const Superstep& step, const Superstep& best) {
  return best.index.empty() ||
         std::pair(step.wait, step.barrier) < std::pair(best.wait, best.barrier);
}

struct Point {
  double end = 0;
  std::uint32_t worker = 0;
  std::uint32_t index = 0;  // From 0.
};
std::pair<double, std::uint32_t> place(const Point& point) { return {point.end, point.worker}; }

// Selects how to find a worker's old end in the set. ZipLine always scans the set. ZipLineOpt skips
// the scan if the set has just lost that worker. ZipLineOptBS also replaces the scan by bisection.
enum class Old : std::uint8_t { Scan, ScanUnlessLost, BisectUnlessLost };

// Slides a set with one end of each worker along the timeline.
template <Old kOld>
Superstep slide(Ends rows) {
  std::vector<Point> timeline;
  for (std::uint32_t p = 0; p < rows.size(); ++p) {
    for (std::uint32_t i = 0; i < rows[p].size(); ++i) timeline.push_back({rows[p][i], p, i});
  }
  std::ranges::stable_sort(timeline, {}, &Point::end);
  std::vector<Point> set;  // In order of time, from `first` on.
  set.reserve(timeline.size());
  std::ptrdiff_t first = 0;
  std::vector<Point> best;
  double min_wait = std::numeric_limits<double>::infinity();
  std::uint32_t lacking = std::numeric_limits<std::uint32_t>::max();
  for (const Point& point : timeline) {
    auto old = set.end();
    if (kOld != Old::Scan && point.worker == lacking) {
    } else if (kOld != Old::BisectUnlessLost) {
      old = std::ranges::find(set.begin() + first, set.end(), point.worker, &Point::worker);
    } else if (point.index > 0) {
      const std::pair before(rows[point.worker][point.index - 1], point.worker);
      old = std::ranges::lower_bound(set.begin() + first, set.end(), before, {}, place);
      if (old != set.end() && old->worker != point.worker) old = set.end();
    }
    if (old != set.end()) set.erase(old);
    set.push_back(point);
    if (std::ssize(set) - first < std::ssize(rows)) continue;
    const Point& earliest = set[static_cast<std::size_t>(first)];
    if (point.end - earliest.end < min_wait) {
      min_wait = point.end - earliest.end;
      best.assign(set.begin() + first, set.end());
    }
    lacking = earliest.worker;
    ++first;
  }
  std::vector<std::uint32_t> choice(rows.size());
  for (const Point& point : best) choice[point.worker] = point.index;
  return superstep_of(rows, choice);
}

// For each end in one row, this takes the nearest end in every other row.
void scan(Ends rows, std::size_t fixed, Superstep& best) {
  std::vector<std::uint32_t> choice(rows.size());
  for (std::uint32_t i = 0; i < rows[fixed].size(); ++i) {
    for (std::size_t p = 0; p < rows.size(); ++p) {
      const auto nearest = std::ranges::min_element(
          rows[p], {}, [&](double end) { return std::abs(end - rows[fixed][i]); });
      choice[p] = p == fixed ? i : static_cast<std::uint32_t>(nearest - rows[p].begin());
    }
    Superstep step = superstep_of(rows, choice);
    if (is_better(step, best)) best = std::move(step);
  }
}

Superstep grid_scan(Ends rows) {
  Superstep best;
  const auto earliest =
      std::ranges::min_element(rows, {}, [](const auto& row) { return row.front(); });
  scan(rows, static_cast<std::size_t>(earliest - rows.begin()), best);
  return best;
}

Superstep full_grid_scan(Ends rows) {
  Superstep best;
  for (std::size_t fixed = 0; fixed < rows.size(); ++fixed) scan(rows, fixed, best);
  return best;
}

}  // namespace

std::span<const BarrierSearch> barrier_searches() {
  static const std::vector<BarrierSearch> all{
      {"zipline", "O(n R)", true, [](Ends rows) { return sync::zipline(rows); }},
      {"zipline_literal", "O(n^2 R)", true, slide<Old::Scan>},
      {"zipline_opt", "O(n^2 R)", true, slide<Old::ScanUnlessLost>},
      {"zipline_opt_bs", "O(n^2 R)", true, slide<Old::BisectUnlessLost>},
      {"grid_scan", "O(n R^2)", false, grid_scan},
      {"full_grid_scan", "O(n^2 R^2)", false, full_grid_scan}};
  return all;
}

}  // namespace paceline::experiments
