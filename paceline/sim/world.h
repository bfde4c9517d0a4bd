#pragma once

#include <array>
#include <bit>
#include <cstdint>
#include <functional>
#include <utility>
#include <vector>

#include "paceline/base/check.h"
#include "paceline/base/time.h"

namespace paceline::sim {

// The World keeps virtual time and the events to come. Events at the same time run in the order in
// which they were planned, so a run repeats.
//
// The queue is a radix heap (Ahuja, Mehlhorn, Orlin and Tarjan, JACM 1990). It moves an event
// O(log n) times, but only through consecutive memory. A tree misses the cache on each level when
// thousands of workers have timers.
class World {
 public:
  Time now() const { return now_; }
  bool is_empty() const { return next_due_ == due_.size() && filled_ == 0; }
  // Requires that the world is not empty.
  Time next() const { return next_due_ < due_.size() ? now_ : buckets_[lowest()].earliest; }

  void plan(Time at, std::function<void()> action) {
    PACELINE_CHECK(at >= now_, "nothing is planned for the past");
    insert({at, std::move(action)});
  }

  // Ends the simulation at a time between now() and next(). No event may run or be planned later.
  void stop_at(Time at) { now_ = at; }

  // Requires that the world is not empty.
  void run_next() {
    if (next_due_ == due_.size()) advance();
    const std::function<void()> action = std::move(due_[next_due_++].action);
    action();
  }

 private:
  struct Event {
    Time at{};
    std::function<void()> action;
  };
  struct Bucket {
    Time earliest{};
    std::vector<Event> events;
  };

  std::size_t lowest() const { return static_cast<std::size_t>(std::countr_zero(filled_)); }

  void insert(Event&& event) {
    const auto difference = static_cast<std::uint64_t>(event.at.count() ^ now_.count());
    if (difference == 0) return due_.push_back(std::move(event));
    const auto bit = static_cast<std::size_t>(63 - std::countl_zero(difference));
    Bucket& bucket = buckets_[bit];
    if (bucket.events.empty() || event.at < bucket.earliest) bucket.earliest = event.at;
    bucket.events.push_back(std::move(event));
    filled_ |= std::uint64_t{1} << bit;
  }

  // Moves time to the earliest event. The other events of its bucket go to lower buckets.
  void advance() {
    due_.clear();
    next_due_ = 0;
    Bucket& bucket = buckets_[lowest()];
    filled_ &= filled_ - 1;
    now_ = bucket.earliest;
    for (Event& event : bucket.events) insert(std::move(event));
    bucket.events.clear();
  }

  Time now_{};
  std::vector<Event> due_;  // Events that happen now, from next_due_ on.
  std::size_t next_due_ = 0;
  // Bucket b holds the events whose time first differs from now in bit b.
  std::array<Bucket, 64> buckets_;
  std::uint64_t filled_ = 0;  // Bit b is set if bucket b has events.
};

}  // namespace paceline::sim
