#include <algorithm>
#include <vector>

#include "paceline/monitoring/report/observer/lane.h"

namespace paceline::monitoring {
namespace {

// The coordinator sees when a step's transfers and waits begin: the worker receives from its
// release on, and waits once all servers hold its push. Each Progress then lays a computation over
// these.
class PolicyLane final : public Lane {
 public:
  using Lane::Lane;

  void on_release(Time now, Step step) override {
    if (changes_.size() >= kMaxChanges) guess(now);  // Progress reports get lost.
    if (changes_.size() >= kMaxChanges) changes_.clear();
    changes_.push_back({WorkerState::Sending, now});
    released_ = {step, now};
    holders_ = 0;
  }

  void on_sent(Time now, const protocol::Message& message) override {
    const auto* dropped = std::get_if<protocol::Dropped>(&message);
    if (dropped == nullptr) return;
    if (released_ && released_->step == dropped->push.step) leave_out(released_->at, now);
    if (!dropped->cancelled) return;
    guess(now);
    forget(now);
    if (is_present()) changes_ = {{WorkerState::Late, now}};
    cancelled_ = {dropped->push.step, now};
  }

  void on_received(Time now, const protocol::Message& message, std::uint32_t servers) override {
    if (!is_present()) return;
    if (const auto* progress = std::get_if<protocol::Progress>(&message)) {
      take(now, *progress);
    } else if (std::holds_alternative<protocol::Goodbye>(message)) {
      set_present(now, false);
    } else if (const auto* held = std::get_if<protocol::Held>(&message)) {
      const Step step = held->push.step;
      if ((released_ && released_->step != step) || (held_ && held_->step >= step)) return;
      if (++holders_ < servers) return;
      holders_ = 0;
      held_ = {step, now};
      if (changes_.size() <= kMaxChanges) changes_.push_back({WorkerState::Waiting, now});
    }
  }

  void guess(Time now) override {
    const bool is_held = held_ && released_ && held_->step == released_->step;
    const bool has_begun = !released_ || (stepped_ && stepped_->step >= released_->step);
    if (has_begun) return show(now, now, now);
    const Time end = is_held ? held_->at : now;
    show(std::min(released_->at + pull_, end), end, now);
  }

 private:
  static constexpr std::size_t kMaxChanges = 8;
  struct Change {
    WorkerState state;
    Time at;
  };
  struct Event {
    Step step;
    Time at;
  };

  // Shows the changes up to `now`, except that the worker computes from `from` to `to`.
  void show(Time from, Time to, Time now) {
    WorkerState after = idle();
    for (const Change& change : changes_) {
      if (change.at <= from) begin(change.state, change.at);
      if (change.at <= to) after = change.state;
    }
    if (from < to) begin(WorkerState::Computing, from);
    if (from < to && to < now) begin(after, to);
    for (const Change& change : changes_) {
      if (change.at > to) begin(change.state, change.at);
    }
  }

  void take(Time now, const protocol::Progress& progress) {
    // A worker may finish its step before it hears of the cancellation.
    if (cancelled_ && cancelled_->step == progress.step) leave_out(cancelled_->at, now);
    // A push may be complete before its Progress comes, by another link.
    const Time end = held_ && held_->step == progress.step ? held_->at : now;
    Time from = end - reported(progress.compute_nanoseconds);
    if (released_ && released_->step == progress.step) {
      // Before its release a worker has no parameters, however late its Progress is.
      from = std::max(from, released_->at);
      if (!stepped_ || stepped_->at <= released_->at) pull_ = from - released_->at;
    }
    WorkerState after = WorkerState::Sending;
    for (const Change& change : changes_) {
      if (change.at <= from) begin(change.state, change.at);
      if (change.at <= end) after = change.state;
    }
    begin(WorkerState::Computing, std::max(from, changes_.empty() ? from : changes_.front().at));
    end_step(end);
    std::erase_if(changes_, [&](const Change& change) { return change.at <= end; });
    if (!released_ && end == now)
      after = WorkerState::Sending;  // It began under another coordinator.
    changes_.insert(changes_.begin(), {after, end});
    stepped_ = {progress.step, end};
  }

  void forget(Time now) override {
    changes_ = {{idle(), now}};
    released_ = held_ = stepped_ = cancelled_ = std::nullopt;
    holders_ = 0;
  }

  std::vector<Change> changes_;  // In order, from the end of the last computation on.
  std::optional<Event> released_;
  std::optional<Event> held_;
  std::optional<Event> stepped_;
  std::optional<Event> cancelled_;
  std::uint32_t holders_ = 0;  // Servers that hold the push of the released step.
  Duration pull_{};            // Transfer time of the last parameters.
};

}  // namespace

std::unique_ptr<Lane> make_policy_lane(Timeline& timeline, std::uint32_t worker) {
  return std::make_unique<PolicyLane>(timeline, worker);
}

}  // namespace paceline::monitoring
