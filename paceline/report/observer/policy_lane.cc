#include <algorithm>
#include <vector>

#include "paceline/report/observer/lane.h"

namespace paceline::report {
namespace {

// The coordinator sees when a round's transfers and waits begin: the worker receives from its
// release on, and waits once all servers hold its push. Each Progress then lays a computation over
// these. That also covers local steps that go on while a push travels.
class PolicyLane final : public Lane {
 public:
  using Lane::Lane;

  void on_release(Time now, Step step) override {
    if (changes_.size() >= kMaxChanges) guess(now);  // Progress reports get lost.
    if (changes_.size() >= kMaxChanges) changes_.clear();
    changes_.push_back({Occupation::Sending, now});
    released_ = {step, now};
    holders_ = 0;
  }

  void on_sent(Time now, const protocol::Message& message) override {
    if (const auto* lease = std::get_if<protocol::Lease>(&message)) {
      supplied_ = lease->samples.first;
      for (const protocol::Range& range : lease->samples.ranges) supplied_ += range.count;
      if (lease->round.step > leased_.step) leased_before_ = leased_;
      if (lease->round.step >= leased_.step) leased_ = lease->round;
    } else if (const auto* flush = std::get_if<protocol::Flush>(&message)) {
      flushed_ = flush->step;
    } else if (const auto* dropped = std::get_if<protocol::Dropped>(&message)) {
      if (!dropped->cancelled) return;
      guess(now);
      forget(now);
    }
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
      if (changes_.size() <= kMaxChanges) changes_.push_back({Occupation::Waiting, now});
    }
  }

  void guess(Time now) override {
    const bool is_held = held_ && released_ && held_->step == released_->step;
    const bool has_begun = !released_ || (stepped_ && stepped_->step >= released_->step);
    const Time usual_end = stepped_ ? stepped_->at + computed_ + computed_ / 2 : Time{};
    if (stepped_ && goes_on_ && !needs_merge_ && used_ < supplied_ &&
        (now < usual_end || (has_begun && !is_ahead() && !is_held))) {
      return begin(Occupation::Computing, stepped_->at);
    }
    if (has_begun && !is_resumed()) return show(now, now, now);
    const Time end = is_held ? held_->at : now;
    show(std::min(released_->at + pull_, end), end, now);
  }

 private:
  static constexpr std::size_t kMaxChanges = 8;
  struct Change {
    Occupation occupation;
    Time at;
  };
  struct Event {
    Step step;
    Time at;
  };

  // The worker is in a round that it has begun before its release.
  bool is_ahead() const { return released_ && stepped_->step > released_->step; }
  // The worker stood still in a round until its release.
  bool is_resumed() const {
    return released_ && stepped_ && goes_on_ && released_->at > stepped_->at && !is_ahead() &&
           !(held_ && held_->step == released_->step);
  }

  // Shows the changes up to `now`, except that the worker computes from `from` to `to`.
  void show(Time from, Time to, Time now) {
    Occupation after = idle();
    for (const Change& change : changes_) {
      if (change.at <= from) begin(change.occupation, change.at);
      if (change.at <= to) after = change.occupation;
    }
    if (from < to) begin(Occupation::Computing, from);
    if (from < to && to < now) begin(after, to);
    for (const Change& change : changes_) {
      if (change.at > to) begin(change.occupation, change.at);
    }
  }

  void take(Time now, const protocol::Progress& progress) {
    // A push may be complete before its Progress comes, by another link.
    const Time end = held_ && held_->step == progress.step ? held_->at : now;
    Time from = end - reported(progress.compute_nanoseconds);
    const bool has_computed = from < end;  // A flushed worker may only push.
    if (has_computed) computed_ = end - from;
    // What lies between two local steps belongs to them, unless the worker says that it has waited.
    if (stepped_ && goes_on_) {
      from = std::min(from, stepped_->at + reported(progress.waited_nanoseconds));
    }
    if (released_ && released_->step == progress.step && has_computed &&
        (!stepped_ || stepped_->at <= released_->at)) {
      pull_ = std::max(from - released_->at, Duration{});
    }
    // Before its release a worker has no parameters, however late its Progress is.
    if (released_ && released_->step == progress.step && !goes_on_) {
      from = std::max(from, released_->at);
    }
    Occupation after = Occupation::Sending;
    for (const Change& change : changes_) {
      if (change.at <= from) begin(change.occupation, change.at);
      if (change.at <= end) after = change.occupation;
    }
    begin(Occupation::Computing, std::max(from, changes_.empty() ? from : changes_.front().at));
    std::erase_if(changes_, [&](const Change& change) { return change.at <= end; });
    if (!released_ && end == now)
      after = Occupation::Sending;  // It began under another coordinator.
    changes_.insert(changes_.begin(), {after, end});
    stepped_ = {progress.step, end};
    used_ = progress.samples;
    const protocol::Round& round = leased_.step == progress.step ? leased_ : leased_before_;
    const bool is_last = round.length == 0 ? flushed_ && *flushed_ >= progress.step
                                           : progress.local_steps >= round.length;
    goes_on_ = !is_last || (leased_.step > progress.step && leased_.merge_after > 0);
    needs_merge_ = is_ahead() && round.length > 0 && progress.local_steps >= round.merge_after;
  }

  void forget(Time now) override {
    changes_ = {{idle(), now}};
    released_ = held_ = stepped_ = std::nullopt;
    leased_ = leased_before_ = {};
    flushed_.reset();
    holders_ = 0;
    goes_on_ = needs_merge_ = false;
  }

  std::vector<Change> changes_;  // They are in order, from the end of the last computation on.
  std::optional<Event> released_;
  std::optional<Event> held_;
  std::optional<Event> stepped_;
  std::uint32_t holders_ = 0;  // So many servers hold the push of the released step.
  protocol::Round leased_;
  protocol::Round leased_before_;
  std::optional<Step> flushed_;
  std::uint64_t supplied_ = 0;  // The worker has got so many samples,
  std::uint64_t used_ = 0;      // and has used so many.
  bool goes_on_ = false;        // Another local step follows the last one without a release.
  bool needs_merge_ = false;    // That step must first wait for the merged model.
  Duration pull_{};             // The last parameters took so long to arrive,
  Duration computed_{};         // and the last step took so long.
};

}  // namespace

std::unique_ptr<Lane> make_policy_lane(Timeline& timeline, std::uint32_t worker) {
  return std::make_unique<PolicyLane>(timeline, worker);
}

}  // namespace paceline::report
