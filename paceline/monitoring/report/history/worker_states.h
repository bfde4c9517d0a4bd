#pragma once

#include <bitset>
#include <deque>
#include <optional>
#include <vector>

#include "paceline/monitoring/report/frame.h"

// The two views of what each worker did: the last spans, and the whole run in buckets. All times
// must be finite. from_json() skips what is damaged.
namespace paceline::monitoring {

// Workers of higher ranks get no lane.
inline constexpr std::size_t kMaxLanes = 512;

// Returns the rank if it is one that has a lane.
std::optional<std::size_t> lane_of(const Json& rank);

class RecentSpans {
 public:
  // About 50 steps of 100 workers. The JSON has about 600 KB.
  static constexpr std::size_t kMaxSpans = 20'000;
  static constexpr std::size_t kMaxBarriers = 8'000;

  // Cuts off what overlaps the worker's last span, and extends that span if `span` continues it.
  // An empty span is not kept, but it separates its neighbours if its state differs.
  void add(Span span);
  void add_barrier(double at);
  void add_left_out(LeftOut work);

  // Sets `spans`, `spans_from`, `barriers` and `left_out`.
  void write(Json& timeline, std::optional<double> since) const;
  static RecentSpans from_json(const Json& timeline, double now);

 private:
  void drop_oldest();

  std::vector<std::deque<Span>> lanes_;
  std::bitset<kMaxLanes> is_closed_;  // Whether the last span of a lane can no longer grow.
  std::size_t count_ = 0;
  double dropped_until_ = 0;
  std::deque<double> barriers_;
  std::deque<LeftOut> left_out_;
};

class Overview {
 public:
  static constexpr std::size_t kMaxBuckets = 256;

  // Spreads what each worker's `seconds` have grown by over the time since the last call, but not
  // before `from`. If they have fallen, they count from 0 again. `now` must not fall.
  void add(const Json& status, double now, double from);

  Json to_json() const;
  static Overview from_json(const Json& json, const Json& status, double now);

 private:
  struct Lane {
    StateSeconds totals = {};
    double seen = 0;  // Time of the totals.
    std::vector<StateSeconds> buckets = {};
  };

  void advance(double now);
  void spread(Lane& lane, const StateSeconds& totals) const;

  std::vector<Lane> lanes_;
  double width_ = 0.25;  // seconds
  double now_ = 0;
};

}  // namespace paceline::monitoring
