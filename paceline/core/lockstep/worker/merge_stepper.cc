#include "paceline/core/lockstep/worker/merge_stepper.h"

#include <algorithm>

#include "paceline/base/check.h"

namespace paceline::core::lockstep {

// A lone worker keeps its base, so that its change can reach those who have that base too.
bool MergeStepper::needs_base() const {
  const bool fits = is_lone_ || script_.merger.id() == script_.position.weights;
  return passed_ == 0 && (script_.merger.base().empty() || !fits);
}

bool MergeStepper::end_step(std::vector<float>) {
  computed_ += step_->units;
  script_.position.is_exact = false;
  return Stepper::end_step({});
}

// The base moves at once, because the script may stall while further means arrive.
void MergeStepper::on_commit() {
  if (!is_pushed()) return;
  for (const MergePiece& piece : exchange_->merge_pieces()) {
    script_.merger.take({script_.merger.id(), merged_id(), piece.format}, piece.mean);
  }
}

std::optional<Action> MergeStepper::next_copy() {
  if (stage_ == Stage::Trains && is_over()) return Action::ReadChange;
  if (stage_ == Stage::WritesBase) return Action::WriteModel;
  if (!is_committed()) return std::nullopt;
  if (script_.position.weights == pushed_weights_ && script_.merger.id() == merged_id()) {
    stage_ = Stage::ReadsUnsent;
    return Action::ReadModel;
  }
  stage_ = Stage::Pushed;
  std::ranges::fill(script_.vector, -0.0F);
  script_.merger.add_correction(exchange_->merge_pieces(), script_.vector);
  return Action::CorrectModel;
}

bool MergeStepper::end_copy() {
  if (stage_ == Stage::Trains) return is_abandoned_ || push();
  PACELINE_CHECK(is_committed() && !is_abandoned_, "only a committed merge changes the script");
  if (stage_ != Stage::ReadsUnsent) {
    finish(stage_ == Stage::WritesBase ? merged_id() : script_.ids.next());
  } else if (script_.merger.id() == merged_id()) {  // The base may move on during the copy.
    script_.merger.add_correction(exchange_->merge_pieces(), script_.vector);
    script_.merger.to_base(script_.vector);
    stage_ = Stage::WritesBase;
  }
  return true;
}

bool MergeStepper::push() {
  const auto change = script_.merger.to_change(script_.vector, script_.layout);
  if (!change) return false;
  const std::shared_ptr<Encoder> encoder = exchange_->send_change(
      {.steps = passed_, .base = script_.merger.id(), .largest_change = change->largest});
  encoder->norm = change->norm;
  encoder->ready(script_.vector, 0, static_cast<double>(computed_), out_);
  stage_ = Stage::Pushed;
  pushed_ = out_.now();
  pushed_weights_ = script_.position.weights;
  return true;
}

void MergeStepper::finish(std::uint64_t weights) {
  const auto& [commit, arrived] = *exchange_->committed(0);
  protocol::Position& position = script_.position;
  script_.add_trained(assign().covers, commit.missing);
  if (!position.trained.empty()) {  // Others may have made steps after this worker's cut.
    const auto [begin, count] = position.trained.back();
    position.step = std::max(position.step, (begin + count - 1) / script_.units + 1);
  }
  position.weights = weights;
  exchange_time_ = arrived - pushed_;
  stage_ = Stage::Finished;
}

void WholeBatchStepper::skip_steps_of_others(std::uint64_t until) {
  const protocol::Assign& round = assign();
  const auto own = std::ranges::lower_bound(round.parts, next_step(), {}, &protocol::Part::step);
  passed_ = own == round.parts.end() ? round.steps : std::min(round.steps, own->step - round.step);
  script_.position.is_exact = false;
  if (round.is_extra) return;
  script_.position.step = script_.is_open_ended ? std::min(next_step(), until) : next_step();
}

Action WholeBatchStepper::begin_step() {
  MergeStepper::begin_step();
  const auto own_steps = static_cast<double>(assign().parts.size());
  if (!assign().is_extra) script_.turn.share = own_steps / static_cast<double>(assign().steps);
  return Action::Train;
}

}  // namespace paceline::core::lockstep
