#include "paceline/monitoring/report/history/worker_states.h"

#include <algorithm>
#include <cmath>

namespace paceline::monitoring {
namespace {

std::optional<double> number_up_to(const Json& json, double max_value) {
  const auto value = as_number(json);
  return value && *value >= 0 && *value <= max_value ? value : std::nullopt;
}

std::optional<StateSeconds> worker_state_totals(const Json& worker) {
  const Json& seconds = field(worker, "seconds");
  StateSeconds totals;
  for (std::size_t i = 0; i < kWorkerStates; ++i) {
    const auto total = number_up_to(field(seconds, kWorkerStateNames[i]), kMaxSeconds);
    if (!total) return {};
    totals[i] = *total;
  }
  return totals;
}

// Rounds the running sum, so that the percents add up to 100.
Json percents_of(const StateSeconds& seconds) {
  const double all = sum_of(seconds);
  if (all < 1e-6) return nullptr;
  Json::array_t percents(kWorkerStates);
  double sum = 0;
  long before = 0;
  for (std::size_t i = 0; i < kWorkerStates; ++i) {
    sum += seconds[i];
    const long until = std::lround(100 * sum / all);
    percents[i] = until - before;
    before = until;
  }
  return Json(std::move(percents));
}

}  // namespace

std::optional<std::size_t> lane_of(const Json& rank) {
  const auto value = number_up_to(rank, kMaxLanes - 1);
  return value ? std::optional(static_cast<std::size_t>(*value)) : std::nullopt;
}

void RecentSpans::add(Span span) {
  if (span.worker >= kMaxLanes) return;
  if (span.worker >= lanes_.size()) lanes_.resize(span.worker + 1);
  std::deque<Span>& lane = lanes_[span.worker];
  span.begin = std::max(round_seconds(span.begin), lane.empty() ? 0 : lane.back().end);
  span.end = round_seconds(span.end);
  if (!lane.empty() && lane.back().state != span.state) is_closed_.set(span.worker);
  if (span.end <= std::max(span.begin, dropped_until_)) return;
  if (!lane.empty() && !is_closed_[span.worker] && lane.back().end == span.begin) {
    lane.back().end = span.end;
    return;
  }
  lane.push_back(span);
  is_closed_.reset(span.worker);
  if (++count_ > kMaxSpans) drop_oldest();
}

void RecentSpans::add_barrier(double at) {
  at = round_seconds(at);
  if (at <= (barriers_.empty() ? dropped_until_ : barriers_.back())) return;
  barriers_.push_back(at);
  if (barriers_.size() > kMaxBarriers) barriers_.pop_front();
}

void RecentSpans::add_left_out(LeftOut work) {
  work.begin = std::max(round_seconds(work.begin), 0.0);
  work.end = round_seconds(work.end);
  if (work.worker >= kMaxLanes || work.end <= std::max(work.begin, dropped_until_)) return;
  left_out_.push_back(work);
  if (left_out_.size() > kMaxSpans) left_out_.pop_front();
}

// Drops a quarter at once, so that a span costs constant time on average.
void RecentSpans::drop_oldest() {
  std::vector<double> ends;
  ends.reserve(count_);
  for (const auto& lane : lanes_) {
    for (const Span& span : lane) ends.push_back(span.end);
  }
  const auto quarter = ends.begin() + std::ssize(ends) / 4;
  std::nth_element(ends.begin(), quarter, ends.end());
  dropped_until_ = *quarter;
  for (auto& lane : lanes_) {
    for (; !lane.empty() && lane.front().end <= dropped_until_; --count_) lane.pop_front();
  }
  while (!barriers_.empty() && barriers_.front() <= dropped_until_) barriers_.pop_front();
  std::erase_if(left_out_, [&](const LeftOut& work) { return work.end <= dropped_until_; });
}

void RecentSpans::write(Json& timeline, std::optional<double> since) const {
  const double after = since.value_or(-1);
  Json spans = Json::array();
  for (const auto& lane : lanes_) {
    for (auto span = std::ranges::upper_bound(lane, after, {}, &Span::end); span != lane.end();
         ++span) {
      spans.push_back(
          Json::array_t{span->worker, static_cast<unsigned>(span->state), span->begin, span->end});
    }
  }
  Json left_out = Json::array();
  for (const LeftOut& work : left_out_) {
    if (work.end > after) left_out.push_back(Json::array_t{work.worker, work.begin, work.end});
  }
  timeline["left_out"] = std::move(left_out);
  timeline["spans_from"] = dropped_until_;
  timeline["barriers"] = Json::array_t(std::ranges::upper_bound(barriers_, after), barriers_.end());
  timeline["spans"] = std::move(spans);
}

RecentSpans RecentSpans::from_json(const Json& timeline, double now) {
  RecentSpans recent;
  recent.dropped_until_ = number_up_to(field(timeline, "spans_from"), now).value_or(0);
  for (const Json& each : list(timeline, "spans")) {
    const auto span = span_of(each);
    if (!span || span->worker >= kMaxLanes || span->begin < 0 || span->end > now) continue;
    recent.is_closed_.set(span->worker);
    recent.add(*span);
  }
  for (const Json& barrier : list(timeline, "barriers")) {
    if (const auto at = number_up_to(barrier, now)) recent.add_barrier(*at);
  }
  for (const Json& each : list(timeline, "left_out")) {
    if (const auto work = left_out_of(each); work && work->end <= now) recent.add_left_out(*work);
  }
  return recent;
}

void Overview::advance(double now) {
  now_ = now;
  for (; now_ > width_ * kMaxBuckets; width_ *= 2) {
    for (Lane& lane : lanes_) {
      std::vector<StateSeconds> wider((lane.buckets.size() + 1) / 2);
      for (std::size_t i = 0; i < lane.buckets.size(); ++i) {
        for (std::size_t k = 0; k < kWorkerStates; ++k) wider[i / 2][k] += lane.buckets[i][k];
      }
      lane.buckets = std::move(wider);
    }
  }
}

void Overview::spread(Lane& lane, const StateSeconds& totals) const {
  const bool has_fallen = sum_of(totals) < sum_of(lane.totals);
  StateSeconds grown;
  for (std::size_t k = 0; k < kWorkerStates; ++k)
    grown[k] = std::max(0.0, totals[k] - (has_fallen ? 0 : lane.totals[k]));
  const double all = sum_of(grown);
  if (all <= 0) return;
  // If the totals cover less than the time that has passed, nobody knows its first part.
  const double begin = std::max(lane.seen, now_ - all);
  const auto end = static_cast<std::size_t>(std::ceil(now_ / width_));
  lane.buckets.resize(end);
  for (auto i = static_cast<std::size_t>(begin / width_); i < end; ++i) {
    const double left = static_cast<double>(i) * width_;
    const double covered = std::min(now_, left + width_) - std::max(begin, left);
    for (std::size_t k = 0; k < kWorkerStates; ++k) lane.buckets[i][k] += grown[k] / all * covered;
  }
}

void Overview::add(const Json& status, double now, double from) {
  advance(now);
  for (const Json& worker : list(status, "workers")) {
    const auto rank = lane_of(field(worker, "rank"));
    const auto totals = worker_state_totals(worker);
    if (!rank || !totals) continue;
    if (*rank >= lanes_.size()) lanes_.resize(*rank + 1);
    Lane& lane = lanes_[*rank];
    lane.seen = std::clamp(from, lane.seen, now);
    spread(lane, *totals);
    lane.totals = *totals;
    lane.seen = now;
  }
}

Json Overview::to_json() const {
  const auto count = static_cast<std::size_t>(std::ceil(now_ / width_));
  Json lanes = Json::array();
  for (const Lane& lane : lanes_) {
    Json::array_t buckets(count);
    for (std::size_t i = 0; i < lane.buckets.size(); ++i) buckets[i] = percents_of(lane.buckets[i]);
    lanes.push_back(std::move(buckets));
  }
  return {{"bucket_seconds", width_}, {"lanes", std::move(lanes)}};
}

Overview Overview::from_json(const Json& json, const Json& status, double now) {
  Overview overview;
  overview.add(status, now, now);
  // The width follows from the time. Buckets of another width belong to no run of ours.
  if (number(json, "bucket_seconds") != overview.width_) return overview;
  const Json& lanes = list(json, "lanes");
  overview.lanes_.resize(std::max(overview.lanes_.size(), std::min(lanes.size(), kMaxLanes)));
  const auto count = static_cast<std::size_t>(std::ceil(now / overview.width_));
  for (std::size_t rank = 0; rank < std::min(lanes.size(), kMaxLanes); ++rank) {
    if (!lanes[rank].is_array()) continue;
    std::vector<StateSeconds>& buckets = overview.lanes_[rank].buckets;
    buckets.resize(std::min(count, lanes[rank].size()));
    for (std::size_t i = 0; i < buckets.size(); ++i) {
      const Json& percents = lanes[rank][i];
      if (!percents.is_array() || percents.size() != kWorkerStates) continue;
      const double width =
          std::min(overview.width_, now - static_cast<double>(i) * overview.width_);
      for (std::size_t k = 0; k < kWorkerStates; ++k)
        buckets[i][k] = number_up_to(percents[k], 100).value_or(0) / 100 * width;
    }
  }
  return overview;
}

}  // namespace paceline::monitoring
