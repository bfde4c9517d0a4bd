#include <algorithm>
#include <deque>
#include <utility>

#include "paceline/core/lockstep/coded.h"
#include "paceline/core/lockstep/stepper.h"
#include "paceline/report/lane.h"

namespace paceline::report {
namespace {

// A worker computes while it has a round. In an exchange it sends until its last piece has arrived,
// waits for the others until the Commit, and then receives the rest of the mean. Its Report says
// how long the whole exchange took. With local steps the next round runs over the exchange.
class LockstepLane final : public Lane {
 public:
  using Lane::Lane;

  void on_sent(Time now, const protocol::Message& message) override {
    if (!is_present()) return;
    if (const auto* assign = std::get_if<protocol::Assign>(&message)) {
      if (rounds_.empty()) rest(now, Occupation::Computing);
      if (rounds_.size() >= kMaxRounds) rounds_.pop_front();
      const bool is_whole = assign->mode == protocol::Mode::Whole;
      rounds_.push_back({assign->round, core::lockstep::merges(assign->mode),
                         is_whole ? assign->parts.size() : assign->steps, now});
      has_trained_ = true;
    } else if (const auto* commit = std::get_if<protocol::Commit>(&message)) {
      // Under a code, the others may have the mean before this worker has sent anything.
      if (exchange_ && exchange_->id == commit->exchange) exchange_->committed = now;
    } else if (std::holds_alternative<protocol::ReplicaPart>(message)) {
      if (rounds_.empty()) rest(now, Occupation::Sending);
    } else if (std::holds_alternative<protocol::FetchReplica>(message)) {
      if (rounds_.empty() && state_ == Occupation::Waiting) rest(now, Occupation::Sending);
    } else if (std::holds_alternative<protocol::EpochOver>(message)) {
      // The script now runs its own code, such as a validation.
      if (rounds_.empty() && std::exchange(has_trained_, false)) rest(now, Occupation::Computing);
    }
  }

  void on_received(Time now, const protocol::Message& message, std::uint32_t /*servers*/) override {
    if (!is_present()) return;
    if (const auto* piece = std::get_if<protocol::Piece>(&message)) {
      take(now, *piece);
    } else if (const auto* report = std::get_if<protocol::Report>(&message)) {
      take(now, *report);
    } else if (const auto* part = std::get_if<protocol::ReplicaPart>(&message)) {
      const bool has_given = part->is_model && rounds_.empty() && state_ == Occupation::Sending;
      if (has_given) rest(now, Occupation::Waiting);
    }
  }

  void guess(Time now) override {
    if (!exchange_) return;
    if (exchange_->is_merge) return show_merge(now, exchange_->first);
    // Pieces travel during the backward pass, so they do not show when the computation ends.
    const bool is_notable = upload_ > step_ / 20;
    const Time pushed = exchange_->arrived ? *exchange_->arrived - upload_
                        : is_notable       ? since_ + step_
                                           : now;
    show(pushed, exchange_->committed ? *exchange_->committed + download_ : now, now);
  }

 private:
  static constexpr std::size_t kMaxRounds = 16;
  struct Round {
    std::uint64_t number;
    bool is_merged;
    std::uint64_t steps;  // The worker makes so many.
    Time assigned;
  };
  struct Exchange {
    protocol::ExchangeId id;
    bool is_merge = false;
    Time first{};                      // The worker's first piece arrived then,
    std::optional<Time> arrived = {};  // and its last one then.
    std::optional<Time> committed = {};
  };

  void rest(Time now, Occupation occupation) {
    guess(now);
    exchange_.reset();
    begin(state_ = occupation, since_ = now);
  }

  // Shows the exchange from `from` to `to`. The worker computes before and after.
  void show(Time from, Time to, Time now) {
    const auto change = [&](Occupation occupation, Time at) {
      if (at = std::max(at, from); at < std::min(to, now)) begin(occupation, at);
    };
    change(Occupation::Sending, from);
    if (exchange_->arrived) change(Occupation::Waiting, *exchange_->arrived);
    if (exchange_->committed) change(Occupation::Sending, *exchange_->committed);
    if (from < to && to < now) begin(Occupation::Computing, to);
  }

  // The worker stands still only if its next round ends before the merged model is there.
  void show_merge(Time now, Time pushed) {
    const auto next = std::ranges::find_if(
        rounds_, [&](const Round& round) { return round.number > exchange_->id.round; });
    if (next == rounds_.end()) return show(pushed, now, now);
    if (step_ == Duration{}) return;
    if (next->assigned > pushed) show(pushed, next->assigned, now);
    const double busy = std::min(to_seconds(step_) * static_cast<double>(next->steps), 1e9);
    show(std::max(pushed, next->assigned) + from_seconds(busy), now, now);
  }

  void take(Time now, const protocol::Piece& piece) {
    const auto round = std::ranges::find(rounds_, piece.exchange.round, &Round::number);
    if (round == rounds_.end()) return;
    if (exchange_ && exchange_->id != piece.exchange) {  // A step may have several exchanges.
      guess(now);
      earlier_waits_ += waited();
      begin(Occupation::Computing, since_ = exchange_->committed.value_or(now));
      exchange_.reset();
    }
    if (!exchange_) exchange_ = {piece.exchange, round->is_merged, now};
    if (piece.index == 0 || piece.index == core::lockstep::kCodeWord) exchange_->arrived = now;
  }

  Duration waited() const {
    if (!exchange_->arrived || !exchange_->committed) return {};
    return std::max(*exchange_->committed - *exchange_->arrived, Duration{});
  }

  void take(Time now, const protocol::Report& report) {
    if (report.step_nanoseconds > 0) step_ = reported(report.step_nanoseconds);
    if (exchange_ && exchange_->id.round <= report.released) {
      const bool is_measured = exchange_->id.round == report.finished && exchange_->committed;
      is_measured ? end_exchange(now, reported(report.exchange_nanoseconds)) : guess(now);
      exchange_.reset();
      earlier_waits_ = {};
      begin(Occupation::Computing, now);
      if (!is_measured) since_ = now;
    }
    std::erase_if(rounds_, [&](const Round& round) { return round.number <= report.released; });
    if (rounds_.empty()) rest(now, Occupation::Waiting);
  }

  void end_exchange(Time now, Duration took) {
    if (exchange_->is_merge) {
      since_ = now;
      return show_merge(now, std::min(exchange_->first, now - took));
    }
    // Nobody measures the two directions apart. The mean cannot have arrived after the Report.
    const Time committed = *exchange_->committed;
    const Duration sending = std::max(took - waited() - earlier_waits_, Duration{});
    download_ = std::min(sending / 2, now - committed);
    upload_ = sending - download_;
    const Time arrived = std::min(exchange_->arrived.value_or(committed), committed);
    show(std::max(arrived - upload_, since_), committed + download_, now);
    since_ = committed + download_;
  }

  void forget(Time now) override {
    rounds_.clear();
    exchange_.reset();
    state_ = idle();
    since_ = now;
    earlier_waits_ = {};
    has_trained_ = false;
  }

  std::deque<Round> rounds_;  // The worker has not reported these yet.
  std::optional<Exchange> exchange_;
  Occupation state_ = Occupation::Away;  // The worker does this outside an exchange.
  Time since_{};                         // Its step began then.
  Duration earlier_waits_{};             // It has waited so long in other exchanges of the step.
  bool has_trained_ = false;             // It has had a round in this epoch.
  // The last step and its exchange took so long.
  Duration step_{};
  Duration upload_{};
  Duration download_{};
};

}  // namespace

std::unique_ptr<Lane> make_lockstep_lane(Timeline& timeline, std::uint32_t worker) {
  return std::make_unique<LockstepLane>(timeline, worker);
}

}  // namespace paceline::report
