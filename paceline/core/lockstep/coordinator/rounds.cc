#include "paceline/core/lockstep/coordinator/rounds.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "paceline/base/finite.h"
#include "paceline/core/lockstep/replica.h"
#include "paceline/protocol/validate.h"

namespace paceline::core::lockstep {

Rounds::Rounds(const protocol::Enroll& script, const Situation& situation, Members& members,
               Journal& journal, MergeLog& merge_log, Guard& guard, Outbox& out, RunStats& stats,
               BufferPool& pool)
    : members_(members),
      journal_(journal),
      merge_log_(merge_log),
      guard_(guard),
      out_(out),
      stats_(stats),
      pool_(pool),
      tensors_(script.tensors),
      layout_(script.tensors),
      units_(script.units),
      situation_(situation) {}

// ---- assigning ----

void Rounds::begin_at(const protocol::Position& position, std::uint64_t epoch) {
  if (std::exchange(epoch_, epoch) != epoch) epoch_start_ = position.step;
  step_ = position.step;
  owed_ = gaps(position.trained, step_ * units_);
}

// The next exact step follows the first mean. Other workers always have a round in reserve.
bool Rounds::has_room() const {
  if (open_.empty()) return true;
  if (open_.size() >= kMaxOpenRounds || open_.front().assign.round <= aborted_) return false;
  const protocol::Mode mode = open_.back().assign.mode;
  if (exchanges_gradients(mode)) return open_.back().committed > 0;
  return std::ranges::count(open_, 0U, &Round::committed) < 2;
}

// The whole host of a late worker may be frozen.
std::vector<Machine> Rounds::machines() const {
  std::vector<Machine> all = aggregators_.usable(members_.machines().all());
  for (const WorkerId worker : members_.present()) {
    // A worker without a share is never late, but its aggregator freezes with its host.
    const bool is_frozen = stats_.workers[worker.value].share == 0 &&
                           members_.is_quiet(worker, layout_.size() * sizeof(float));
    if (!is_frozen && members_.find(worker)->standing != Standing::Late) continue;
    for (Machine& machine : all) {
      if (!machine.is_local && worker.value - machine.first_worker < machine.workers)
        machine.servers.clear();
    }
  }
  return all;
}

void Rounds::assign(const Plan& plan, const std::optional<Spread>& spread, std::uint64_t until,
                    std::optional<WorkerId> witness) {
  const bool is_coded = plan.mode == protocol::Mode::Coded;
  // A doubt lasts until the owed positions are trained, so they cannot wait for the epoch's end.
  const bool is_extra = step_ >= until || ((is_coded || guard_.suspect()) && !owed_.empty());
  const std::uint64_t steps =
      is_extra ? 1 : std::min({plan.steps, until - step_, protocol::kMaxRoundSteps});
  Round round{.assign = {.round = members_.next_round(),
                         .mode = plan.mode,
                         .step = step_,
                         .steps = steps,
                         .is_extra = is_extra,
                         .encoding = plan.encoding,
                         .epoch = epoch_,
                         .rule = stats_.split->rule},
              .witness = witness};
  if (!is_extra && step_ + steps == until) {
    const std::uint64_t since = std::max(epoch_start_, closed_ < until ? closed_ : 0);
    round.assign.encoding = closing(plan, until - std::min(until, since));
    closed_ = until;
  }
  // With a limit of 0 the workers only measure their gradients. A lone worker measures nothing.
  if (members_.present().size() > 1) round.assign.limit = guard_.limit();
  round.assign.overflow.is_allowed = !guard_.suspect() && guard_.has_seen_overflow();
  for (const WorkerId worker : plan.slots) round.shares[worker].state = State::Vacant;
  for (const auto& [worker, share] : plan.shares) round.shares[worker] = {.began = out_.now()};
  round.assign.route.workers = working(round);
  if (spread) {
    round.assign.slicing = spread->slicing;
    round.assign.route.owners = spread->owners;
    round.patience = aggregators_.patience(spread->seconds);
  }
  round.layout = layout_.sliced(round.assign.slicing).value();
  if (is_coded) {
    deal_partitions(round, plan.code.coding);
  } else if (is_extra) {
    deal_owed(round, plan);
  } else if (plan.mode == protocol::Mode::Whole) {
    deal_steps(round, plan);
  } else {
    for (std::uint64_t i = 0; i < steps; ++i) split_step(round, plan, step_ + i);
  }
  if (!is_extra) step_ += steps;
  for (const auto& [worker, share] : round.shares) {
    for (const protocol::Part& part : share.parts) add(round.assign.covers, part.range);
    round.assign.overflow.has_scaler |=
        share.state != State::Vacant && members_.find(worker)->script.scales_loss;
  }
  std::uint32_t slot = 0;
  for (const auto& [worker, share] : round.shares) {
    protocol::Assign own = round.assign;
    own.slot = slot++;
    if (share.state == State::Vacant) continue;
    own.forwards_means = spread && worker == witness;
    own.parts = share.parts;
    own.overflow.is_allowed |= !guard_.suspect() && members_.find(worker)->script.scales_loss;
    members_.find(worker)->assigned = own.round;
    out_.send(worker_node(worker), std::move(own));
  }
  open_.push_back(std::move(round));
}

// Owed positions at most double a part, so that one step does not take much longer.
void Rounds::split_step(Round& round, const Plan& plan, std::uint64_t step) {
  std::uint64_t begin = step * units_;
  for (const auto& [worker, count] : plan.shares) {
    Share& share = round.shares[worker];
    share.parts.push_back({step, {std::exchange(begin, begin + count), count}});
    const std::uint64_t capacity = members_.find(worker)->script.capacity;
    add_owed(share, step, std::min(count, capacity - std::min(capacity, count)));
  }
}

// The partitions are equal. If few positions are owed, the last partitions stay empty.
void Rounds::deal_partitions(Round& round, const protocol::Coding& coding) {
  // choose_code() has made this code before, so it exists.
  if (!code_ || code_->coding() != coding) code_ = ScriptCode::make(coding, tensors_).value();
  round.assign.coding = coding;
  round.assign.ranks = code_->ranks();
  protocol::Range all{step_ * units_, round.assign.is_extra ? 0 : units_};
  if (round.assign.is_extra && !owed_.empty()) {
    all = first_owed();
    remove(owed_, all);
  }
  const auto filled = std::clamp<std::uint64_t>(all.count / batch_.least, 1, code_->partitions());
  const auto boundary = [&](std::uint64_t p) {
    return p >= filled ? all.count : p * (all.count / batch_.multiple) / filled * batch_.multiple;
  };
  std::uint32_t slot = 0;
  for (auto& [worker, share] : round.shares) {
    for (const std::uint32_t p : code_->partitions_of(slot++)) {
      share.parts.push_back({step_, {all.begin + boundary(p), boundary(p + 1) - boundary(p)}});
    }
  }
}

// Each step goes to the worker that would end it first.
void Rounds::deal_steps(Round& round, const Plan& plan) {
  for (std::uint64_t step = step_; step < step_ + round.assign.steps; ++step) {
    const auto next = std::ranges::min_element(plan.shares, {}, [&](const auto& each) {
      return (static_cast<double>(round.shares[each.first].parts.size()) + 0.5) /
             static_cast<double>(each.second);
    });
    round.shares[next->first].parts.push_back({step, {step * units_, units_}});
  }
}

// An extra step must make progress. If the first owed range fits no share and cannot be cut, the
// worker with the most memory takes it.
void Rounds::deal_owed(Round& round, const Plan& plan) {
  const std::uint64_t before = count_of(owed_);
  for (const auto& [worker, share] : plan.shares) {
    add_owed(round.shares[worker], step_, plan.mode == protocol::Mode::Whole ? units_ : share);
  }
  if (owed_.empty() || count_of(owed_) < before) return;
  const auto largest = std::ranges::max_element(round.shares, {}, [&](const auto& each) {
    return members_.find(each.first)->script.capacity;
  });
  add_owed(largest->second, step_, first_owed().count);
}

// Returns the first owed positions that lie in one window.
protocol::Range Rounds::first_owed() const {
  const protocol::Range first = owed_.front();
  return {first.begin, std::min(first.count, units_ - first.begin % units_)};
}

// No part crosses the end of a window, and no rest is smaller than the least part.
void Rounds::add_owed(Share& share, std::uint64_t step, std::uint64_t most) {
  while (!owed_.empty() && most > 0) {
    const protocol::Range first = first_owed();
    std::uint64_t count = std::min(first.count, most);
    if (count < first.count)
      count = std::min(count, first.count - std::min(first.count, batch_.least));
    if (count < first.count) count -= count % batch_.multiple;
    if (count < std::min(first.count, batch_.least)) return;
    share.parts.push_back({step, {first.begin, count}});
    remove(owed_, {first.begin, count});
    most -= count;
  }
}

// ---- reports ----

void Rounds::take(WorkerId worker, const protocol::Report& report) {
  // Its script has skipped a step that the others make again.
  if (aborted_ > 0 && round_of(report.position.weights) == aborted_)
    members_.find(worker)->worsen(Health::Spoiled);
  for (Round& round : open_) {
    const std::uint64_t number = round.assign.round;
    const auto found = round.shares.find(worker);
    if (found == round.shares.end() || found->second.state != State::Working) continue;
    Share& share = found->second;
    if (number > report.released) continue;
    if (number > report.finished && report.refused_norm) {
      if (!guard_.suspect()) doubt(worker, round);
      guard_.refused(worker, *report.refused_norm);
    }
    if (number > report.finished) return drop(worker, number);
    share.state = State::Finished;
    if (round.exchange.reducer) round.exchange.reducer->drop(worker);
    if (number < report.finished) continue;
    share.exchange_nanoseconds = report.exchange_nanoseconds;
    share.evidence = {report.norm, report.sample, members_.is_trusted(worker)};
    round.trained = report.position.trained;
    if (exchanges_gradients(round.assign.mode) &&
        report.position.weights != common_id(number, round.committed)) {
      drop_skipper(worker, round);
    }
    const bool is_whole = round.assign.mode == protocol::Mode::Whole;
    members_.observe(worker, report, is_whole ? share.parts.size() : round.assign.steps,
                     traffic_of(round.assign.mode, round.assign.encoding));
    WorkerStats& stats = stats_.workers[worker.value];
    ++stats.applied.pushes;
    for (const protocol::Part& part : share.parts) stats.applied.samples += part.range.count;
    stats.waited += Duration(std::min<std::uint64_t>(
        exchanges_gradients(round.assign.mode) ? report.exchange_nanoseconds : 0, 1ULL << 44U));
  }
}

void Rounds::drop(WorkerId worker) { drop(worker, 0); }

void Rounds::drop(WorkerId worker, std::uint64_t from_round) {
  for (Round& round : open_) {
    const auto share = round.shares.find(worker);
    if (round.assign.round < from_round || share == round.shares.end()) continue;
    State& state = share->second.state;
    if (state == State::Working || state == State::Late) state = State::Dropped;
    if (round.exchange.reducer) round.exchange.reducer->drop(worker);
  }
  if (from_round == 0) averager_.forget(worker);
  if (members_.find(worker)) out_.send(worker_node(worker), protocol::Abandon{from_round});
  dropouts_.push_back(worker);
}

// The worker has ended its step without a mean that the others have. Its position does not say so.
void Rounds::drop_skipper(WorkerId worker, Round& round) {
  if (Presence* const presence = members_.find(worker)) presence->worsen(Health::Drifted);
  round.shares[worker].evidence = {};
  drop(worker, round.assign.round + 1);
}

void Rounds::flush() {
  if (open_.empty() || exchanges_gradients(open_.back().assign.mode)) return;
  for (const auto& [worker, share] : open_.back().shares) {
    if (share.state == State::Working)
      out_.send(worker_node(worker), protocol::Flush{open_.back().assign.round});
  }
}

// The workers stay in the plan, so the barrier waits for their reports.
void Rounds::cancel() {
  if (open_.empty()) return;
  for (const auto& [worker, share] : open_.back().shares) {
    if (members_.find(worker)) out_.send(worker_node(worker), protocol::Abandon{0});
  }
  open_.clear();
}

std::vector<Rounds::Closed> Rounds::advance() {
  for (Round& round : open_) {
    if (round.exchange.vectors.empty()) continue;
    screen(round);
    round.exchange.reducer ? decode(round) : settle(round);
  }
  std::vector<Closed> closed;
  const auto is_working = [](const auto& each) { return each.second.state == State::Working; };
  while (!open_.empty() && std::ranges::none_of(open_.front().shares, is_working)) {
    closed.push_back(close(open_.front()));
    record(open_.front());
    open_.pop_front();
  }
  return closed;
}

void Rounds::doubt(WorkerId worker, const Round& round) {
  const Ranges& covers = round.assign.covers;
  doubted_ = covers.empty() ? 0 : covers.back().begin + covers.back().count;
  members_.find(worker)->is_benched = true;
}

// With local steps a worker may have trained a doubted position in a later round already. The guard
// learns that norm only when the later round closes.
void Rounds::review(const Round& closed) {
  if (!guard_.suspect() || !gaps(closed.trained, doubted_).empty()) return;
  const auto has_evidence = [&](const Round& round) {
    const Ranges& covers = round.assign.covers;
    return &round != &closed && !covers.empty() && covers.front().begin < doubted_;
  };
  if (std::ranges::none_of(open_, has_evidence)) guard_.close_doubt();
}

// A late worker must not wait for an exchange that nobody has made.
void Rounds::record(Round& round) {
  const bool is_trained = !round.trained.empty();
  if (!is_trained || round.committed == 0) tell_all(round, protocol::Abandon{round.assign.round});
  if (!is_trained) return;
  if (!round.witness || merges(round.assign.mode)) return journal_.move_to({});
  journal_.append({std::move(round.assign), std::move(round.recorded)});
}

Rounds::Closed Rounds::close(const Round& round) {
  Closed closed{.mode = round.assign.mode, .encoding = round.assign.encoding};
  std::map<WorkerId, DriftCheck::Evidence> evidence;
  std::vector<Guard::Push> gradients;
  for (const auto& [worker, share] : round.shares) {
    if (share.state != State::Finished) continue;
    closed.exchanges = round.committed;
    for (const protocol::Part& part : share.parts) closed.parts[worker] += part.range.count;
    gradients.push_back({worker, share.evidence.norm});
    closed.is_finite &= std::isfinite(share.evidence.norm) && is_finite(share.evidence.sample);
    if (round.committed == 0) continue;
    closed.exchange_seconds = std::min(closed.exchange_seconds.value_or(HUGE_VAL),
                                       1e-9 * static_cast<double>(share.exchange_nanoseconds));
    evidence[worker] = share.evidence;
  }
  if (exchanges_gradients(closed.mode)) {
    closed.verdict = drift_.compare(evidence);
  } else {
    guard_.learn(Guard::Measure::Gradient, gradients);
  }
  review(round);
  return closed;
}

}  // namespace paceline::core::lockstep
