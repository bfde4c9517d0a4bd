#include "paceline/lockstep/worker/round_queue.h"

#include "paceline/base/check.h"

namespace paceline::lockstep {

std::shared_ptr<Stepper> RoundQueue::make_stepper(const protocol::Assign& assign) {
  const std::shared_ptr<RoundExchange> exchange = exchanger_.open(assign);
  if (!exchange) return nullptr;
  switch (assign.mode) {
    case protocol::Mode::Alone:
      exchanger_.forget_rounding_errors();
      return std::make_shared<AloneStepper>(exchange, script_, out_);
    case protocol::Mode::Synchronous:
      return std::make_shared<GradientStepper>(exchange, script_, out_);
    case protocol::Mode::Local:
      return std::make_shared<MergeStepper>(exchange, script_, out_);
  }
  return nullptr;
}

bool RoundQueue::take(const protocol::Assign& assign) {
  constexpr std::size_t kMaxQueuedRounds = 16;
  if (assign.round <= assigned_ || rounds_.size() >= kMaxQueuedRounds) return false;
  const bool follows_another_mode = !empty() && rounds_.back()->assign().mode != assign.mode;
  if (assign.replay ? !exchanges_gradients(assign.mode) : follows_another_mode) return false;
  std::shared_ptr<Stepper> round = make_stepper(assign);
  if (!round) return false;
  assigned_ = assign.round;
  rounds_.push_back(std::move(round));
  return true;
}

void RoundQueue::take(const protocol::Commit& commit) {
  exchanger_.take(commit);
  if (merging() && commit.exchange == protocol::ExchangeId{rounds_.front()->assign().round})
    merging()->on_commit();
}

void RoundQueue::abandon(std::uint64_t from_round) {
  while (!empty() && rounds_.back()->assign().round >= from_round && rounds_.back()->abandon()) {
    exchanger_.close(rounds_.back()->assign().round);
    rounds_.pop_back();
  }
}

void RoundQueue::restore(const protocol::Position& position, std::uint64_t round) {
  script_.position = position;
  exchanger_.forget_rounding_errors();
  release(round);
}

std::shared_ptr<Stepper> RoundQueue::current() const {
  // While the first round's merge is in flight, the script trains the second round (invariant 2).
  const std::size_t index = merging() && merging()->is_pushed() ? 1 : 0;
  return index < rounds_.size() ? rounds_[index] : nullptr;
}

MergeStepper* RoundQueue::merging() const {
  return empty() ? nullptr : dynamic_cast<MergeStepper*>(rounds_.front().get());
}

void RoundQueue::pop_if_finished(Stepper& round) {
  if (!round.is_finished()) return;
  PACELINE_CHECK(!empty() && rounds_.front().get() == &round, "rounds finish in order");
  finished_ = round.report();
  exchanger_.close(round.assign().round);
  rounds_.pop_front();
}

bool RoundQueue::advance() {
  while (!empty()) {
    const std::shared_ptr<Stepper> round = rounds_.front();
    if (merging() && !merging()->advance()) return false;
    if (!round->is_finished()) break;
    pop_if_finished(*round);
  }
  return true;
}

void RoundQueue::cut() {
  if (const auto round = std::dynamic_pointer_cast<MergeStepper>(current())) round->cut();
  if (merging()) merging()->close();
}

Action RoundQueue::begin_step(std::uint64_t until) {
  const std::shared_ptr<Stepper> round = current();
  if (!round || round->is_over()) return Action::Wait;
  const protocol::Assign& assign = round->assign();
  const protocol::Position& position = script_.position;
  if (assign.epoch > position.epoch) return Action::Return;  // Another script has left the epoch.
  // The script has cut the round before, or has left the round's epoch.
  if (round->next_step() != position.step || assign.epoch < position.epoch) {
    abandon(assign.round);
    return Action::Wait;
  }
  const bool is_first = round == rounds_.front();
  // A replay could finish before the earlier round, which would break invariant 1.
  if (!is_first && assign.replay) return Action::Wait;
  if (is_first && merging() && merging()->needs_base()) {
    script_.merger.adopt(position.weights);
    return Action::Merge;
  }
  const bool is_past_end = position.step >= until && !assign.is_extra;
  // The round reaches past the end of a stream. The barrier after it ends the epoch.
  if (is_past_end && script_.is_open_ended) {
    cut();
    if (!round->is_over()) {
      if (is_first) abandon(assign.round);
      return Action::Wait;
    }
  }
  if (round->is_over())
    return advance() && script_.merger.has_tasks() ? Action::Merge : Action::Wait;
  if (is_past_end) return Action::Return;
  const Action action = round->begin_step();
  if (action == Action::Train) stepping_ = round;
  return action;
}

void RoundQueue::end_step(std::vector<float> sample) {
  const auto round = std::exchange(stepping_, nullptr);
  if (!round) return;
  if (!round->end_step(std::move(sample))) return abandon(round->assign().round);
  pop_if_finished(*round);
}

void RoundQueue::withdraw_step() {
  const auto round = std::exchange(stepping_, nullptr);
  if (round && !round->withdraw_step()) abandon(round->assign().round);
}

void RoundQueue::abort_step() {
  if (!stepping_) return;
  stepping_->abort_step();
  abandon(std::exchange(stepping_, nullptr)->assign().round);
}

void RoundQueue::count_overhead(Duration overhead) {
  if (stepping_) return stepping_->count_overhead(overhead);
  if (!empty()) rounds_.front()->count_overhead(overhead);
}

protocol::Report RoundQueue::report() const {
  protocol::Report report = finished_;
  report.released = released();
  report.position = script_.position;
  report.base = script_.merger.id();
  const auto& refusal = script_.norm_limit.refusal;
  if (refusal && refusal->round <= report.released) report.refused_norm = refusal->norm;
  return report;
}

}  // namespace paceline::lockstep
