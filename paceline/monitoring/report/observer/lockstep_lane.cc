#include <algorithm>
#include <deque>
#include <variant>

#include "paceline/lockstep/replica.h"
#include "paceline/monitoring/report/observer/lane.h"
#include "paceline/monitoring/report/observer/lockstep_lane_state.h"

namespace paceline::monitoring {
namespace {

// The table in lockstep_lane_state.h gives the worker's state. Each one shows as one WorkerState.
// Only Training has parts, because exchanges interrupt the computation:
//
//   exchange             the worker sends           waits                  then
//   by the coordinator   until its last bucket      until the Commit       receives the mean
//   spread               until its Offer            until the last Offer   sends and receives
//
// A merge takes one of these ways, but the next round runs over it. So a merge shows only while the
// worker has nothing to compute.
//
// The worker's Report says how long the exchange took. Until then the lane assumes the durations of
// the last step.
class LockstepLane final : public Lane {
 public:
  using Lane::Lane;

  void on_sent(Time now, const protocol::Message& message) override {
    if (is_present()) std::visit([&](const auto& each) { this->sent(now, each); }, message);
  }

  void on_received(Time now, const protocol::Message& message, std::uint32_t /*servers*/) override {
    if (is_present()) std::visit([&](const auto& each) { this->received(now, each); }, message);
  }

  void guess(Time now) override {
    if (state_ != LaneState::Training) return;
    if (!exchange_) {
      guess_before_exchange(now);
    } else if (exchange_->is_merge) {
      show_merge(now, exchange_->first);
    } else {
      guess_exchange(now);
    }
  }

 private:
  static constexpr std::size_t kMaxRounds = 16;
  struct Round {
    std::uint64_t number;
    protocol::Mode mode;
    std::uint64_t steps;  // The worker's steps in the round.
    Time assigned;
  };
  struct Exchange {
    protocol::ExchangeId id;
    bool is_merge = false;
    Time first{};                        // Latest time at which the worker began to send.
    std::optional<Time> arrived = {};    // Arrival of the worker's last bucket.
    std::optional<Time> committed = {};  // Arrival of the last Offer, if it is spread.
    bool is_spread = false;
  };

  // ---- messages to the worker ----

  void sent(Time now, const protocol::Assign& assign) {
    if (assign.replay) return begin_recovery(now, LaneEvent::CatchesUp, assign.round);
    apply(now, LaneEvent::Assigned);
    if (rounds_.size() >= kMaxRounds) rounds_.pop_front();
    rounds_.push_back({assign.round, assign.mode, assign.steps, now});
    was_late_ = false;
    has_trained_ = true;
  }

  void sent(Time now, const protocol::RollCall& call) {
    // The Abandon of a synchronous step follows its roll call.
    if (!rounds_.empty() && rounds_.front().mode == protocol::Mode::Synchronous) abort_step(now);
    was_late_ = true;
    begin_recovery(now, LaneEvent::Called, call.round);
  }

  void sent(Time now, const protocol::Abandon& abandon) {
    if (!rounds_.empty() && rounds_.front().number >= abandon.round) abort_step(now);
  }

  void sent(Time now, const protocol::Commit& commit) {
    if (!exchange_ || exchange_->id != commit.exchange) return;
    const Duration spread = reported(commit.spread_nanoseconds);
    exchange_->committed = now - spread;
    last_wait_ = waited();
    if (exchange_->is_spread) download_ = spread;
  }

  void sent(Time now, const protocol::ReplicaOffer& offer) {
    if (!offer.load_round) return;  // The worker only keeps a backup.
    if (was_late_) return begin_recovery(now, LaneEvent::CatchesUp, *offer.load_round);
    apply(now, LaneEvent::Loads);
  }

  void sent(Time now, const protocol::FetchReplica& /*fetch*/) { apply(now, LaneEvent::Fetched); }

  void sent(Time now, const protocol::EpochOver& /*over*/) {
    if (has_trained_ && apply(now, LaneEvent::EpochEnded)) has_trained_ = false;
  }

  void sent(Time /*now*/, const auto& /*other*/) {}

  // ---- messages from the worker ----

  void received(Time now, const protocol::Bucket& bucket) {
    note_arrival(now, bucket.exchange, bucket.index == 0);
  }

  void received(Time now, const protocol::Offer& offer) {
    note_arrival(now, offer.exchange, true);
    if (exchange_ && exchange_->id == offer.exchange) exchange_->is_spread = true;
  }

  void received(Time now, const protocol::Report& report) {
    if (is_recovering(state_)) {
      if (report.released < recovery_round_) return;
      end_recovery(now);
    }
    end_rounds(now, report);
    if (rounds_.empty()) apply(now, LaneEvent::Finished);
  }

  void received(Time now, const protocol::Enroll& /*enroll*/) { end_recovery(now); }

  void received(Time now, const protocol::ReplicaOffer& /*offer*/) { apply(now, LaneEvent::Gave); }

  void received(Time /*now*/, const auto& /*other*/) {}

  // ---- changes of state ----

  // Returns whether the event has an effect in the present state.
  bool apply(Time now, LaneEvent event) {
    const std::optional<LaneState> next = next_state(state_, event);
    if (!next) return false;
    guess(now);
    exchange_.reset();
    state_ = *next;
    since_ = now;
    begin(worker_state_in(state_), now);
    return true;
  }

  void begin_recovery(Time now, LaneEvent event, std::uint64_t round) {
    apply(now, event);
    rounds_.clear();
    recovery_round_ = round;
  }

  void end_recovery(Time now) {
    apply(now, rounds_.empty() ? LaneEvent::Recovered : LaneEvent::Resumed);
  }

  void forget(Time now) override {
    rounds_.clear();
    exchange_.reset();
    state_ = LaneState::Idle;
    since_ = now;
    earlier_waits_ = {};
    earlier_exchanges_ = 0;
    has_trained_ = false;
    was_late_ = false;
  }

  // ---- the parts of a step ----

  // Buckets are sent during the backward pass, and a small model has only one. So the last step
  // says best when the computation ends.
  Time expected_push(Time now) const { return upload_ > step_ / 20 ? since_ + step_ : now; }

  void guess_before_exchange(Time now) {
    if (rounds_.empty() || !lockstep::exchanges_gradients(rounds_.front().mode)) return;
    const Time pushed = expected_push(now);
    if (pushed < now) begin(WorkerState::Sending, pushed);
    if (const Time late = pushed + 2 * upload_; late < now) begin(WorkerState::Computing, late);
  }

  void guess_exchange(Time now) {
    const Time from = exchange_->arrived ? *exchange_->arrived - upload_ : expected_push(now);
    const Time to = exchange_->committed ? *exchange_->committed + download_ : now;
    show(from, to, now);
  }

  // Shows the exchange from `from` to `to`. The worker computes before and after.
  void show(Time from, Time to, Time now) {
    const auto change = [&](WorkerState state, Time at) {
      if (at = std::max(at, from); at < std::min(to, now)) begin(state, at);
    };
    change(WorkerState::Sending, from);
    if (exchange_->arrived) change(WorkerState::Waiting, *exchange_->arrived);
    if (exchange_->committed) {
      change(WorkerState::Sending, *exchange_->committed);
    } else if (exchange_->is_spread) {
      change(WorkerState::Sending, *exchange_->arrived + last_wait_);
    }
    if (from < to && to < now) begin(WorkerState::Computing, to);
  }

  // The worker stands still only if its next round ends before the merged model is there. Returns
  // that round if it has ended.
  std::optional<std::uint64_t> show_merge(Time now, Time pushed) {
    const auto next = std::ranges::find_if(
        rounds_, [&](const Round& round) { return round.number > exchange_->id.round; });
    if (next == rounds_.end()) show(pushed, now, now);
    if (next == rounds_.end() || step_ == Duration{}) return std::nullopt;
    if (next->assigned > pushed) show(pushed, next->assigned, now);
    const double busy = std::min(to_seconds(step_) * static_cast<double>(next->steps), 1e9);
    const Time ended = std::max(pushed, next->assigned) + from_seconds(busy);
    show(ended, now, now);
    return ended < now ? std::optional(next->number) : std::nullopt;
  }

  void note_arrival(Time now, const protocol::ExchangeId& id, bool is_last_bucket) {
    const auto round = std::ranges::find(rounds_, id.round, &Round::number);
    if (round == rounds_.end()) return;
    if (exchange_ && exchange_->id != id) {  // A step may have several exchanges.
      guess(now);
      earlier_waits_ += waited();
      ++earlier_exchanges_;
      begin(WorkerState::Computing, since_ = exchange_->committed.value_or(now));
      exchange_.reset();
    }
    if (!exchange_) exchange_ = {id, lockstep::merges(round->mode), now};
    if (is_last_bucket && !exchange_->arrived) exchange_->arrived = now;
  }

  void abort_step(Time now) {
    const bool is_committed = exchange_ && exchange_->committed;
    if (!is_committed && lockstep::exchanges_gradients(rounds_.front().mode)) {
      leave_out(since_, now);
    }
  }

  Duration waited() const {
    if (!exchange_->arrived || !exchange_->committed) return {};
    return std::max(*exchange_->committed - *exchange_->arrived, Duration{});
  }

  void end_rounds(Time now, const protocol::Report& report) {
    if (report.step_nanoseconds > 0) step_ = reported(report.step_nanoseconds);
    const auto is_over = [&](const Round& round) { return round.number <= report.released; };
    const bool had_exchange = exchange_ && exchange_->id.round <= report.released;
    if (had_exchange) end_exchange(now, report);
    // A lone worker finishes its round without sending anything.
    if (std::erase_if(rounds_, is_over) > 0 && !had_exchange && !exchange_) {
      begin(WorkerState::Computing, since_ = now);
    }
  }

  void end_exchange(Time now, const protocol::Report& report) {
    const Duration took = reported(report.exchange_nanoseconds);
    std::optional<std::uint64_t> pushed;  // The round that the worker is pushing.
    if (exchange_->id.round != report.finished || !exchange_->committed) {
      guess(now);
      since_ = now;
    } else if (exchange_->is_merge) {
      pushed = show_merge(now, std::min(exchange_->first, now - took));
      since_ = now;
    } else {
      split_exchange(now, took);
    }
    begin(WorkerState::Computing, since_);
    exchange_.reset();
    if (pushed && *pushed > report.released) exchange_ = {{*pushed}, true, now};
    earlier_waits_ = {};
    earlier_exchanges_ = 0;
  }

  void split_exchange(Time now, Duration took) {
    // Nobody measures the two directions apart. The mean cannot have arrived after the Report.
    const Time committed = *exchange_->committed;
    const Duration sending =
        std::max(took - waited() - earlier_waits_, Duration{}) / (earlier_exchanges_ + 1);
    download_ = std::min(exchange_->is_spread ? sending : sending / 2, now - committed);
    upload_ = sending - download_;
    const Time arrived = std::min(exchange_->arrived.value_or(committed), committed);
    begin(WorkerState::Computing, since_);  // A guess may have begun the upload too early.
    show(std::max(arrived - upload_, since_), committed + download_, now);
    since_ = committed + download_;
  }

  LaneState state_ = LaneState::Idle;
  std::uint64_t recovery_round_ = 0;  // In a recovery, the round whose release ends it.
  bool has_trained_ = false;          // Whether the worker has had a round in this epoch.
  bool was_late_ = false;             // Whether it has had no round since a roll call.

  std::deque<Round> rounds_;  // Rounds that the worker has not reported yet.
  std::optional<Exchange> exchange_;
  Time since_{};                        // Start of the worker's step.
  std::int64_t earlier_exchanges_ = 0;  // Number of earlier exchanges in the step.
  Duration earlier_waits_{};            // Time spent waiting in those exchanges.
  // Durations of the last step and of its exchange.
  Duration step_{};
  Duration upload_{};
  Duration download_{};
  Duration last_wait_{};
};

}  // namespace

std::unique_ptr<Lane> make_lockstep_lane(Timeline& timeline, std::uint32_t worker) {
  return std::make_unique<LockstepLane>(timeline, worker);
}

}  // namespace paceline::monitoring
