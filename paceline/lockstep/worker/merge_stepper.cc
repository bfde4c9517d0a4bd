#include "paceline/lockstep/worker/merge_stepper.h"

#include <algorithm>
#include <cmath>

namespace paceline::lockstep {

// A lone worker keeps its base, so that its change can reach those who have that base too.
bool MergeStepper::needs_base() const {
  const bool fits = is_lone_ || script_.merger.id() == script_.position.weights;
  return passed_ == 0 && (script_.merger.id() == 0 || !fits);
}

bool MergeStepper::end_step(std::vector<float>) {
  script_.position.is_exact = false;
  return Stepper::end_step({});
}

void MergeStepper::close() {
  is_cut_ |= script_.merger.residual != Merger::Residual::Flushed &&
             script_.merger.id() == script_.position.weights &&
             assign().epoch == script_.position.epoch;
}

// The mean is queued at once, because the script may stall while further means arrive.
void MergeStepper::on_commit() {
  using enum Merger::Residual;
  Merger& merger = script_.merger;
  if (!is_pushed() || merger.id() != head_.base) return;
  std::shared_ptr<const Delta> sent;
  if (head_.weight > 0) sent = {change_, &change_->delta()};
  merger.apply(exchange_->merge_buckets(), std::move(sent), merged_id());
  const std::uint32_t finals = exchange_->committed(0)->commit.final_count;
  merger.residual = finals >= assign().route.workers ? Flushed : finals > 0 ? FlushWanted : Pending;
}

bool MergeStepper::advance() {
  if (script_.merger.residual == Merger::Residual::FlushWanted) cut();
  if (stage_ == Stage::Trains && is_over()) encode();
  if (stage_ == Stage::Encodes && change_->is_complete()) return push();
  if (is_committed()) finish();
  return true;
}

void MergeStepper::encode() {
  if (script_.merger.id() == 0) script_.merger.adopt(script_.position.weights);
  Encoding encoding = assign().encoding;
  if (is_cut_) encoding.bits = std::max(encoding.bits, encoding.final_bits);
  head_ = {.steps = passed_,
           .base = script_.merger.id(),
           .is_final = encoding.bits >= encoding.final_bits};
  // The weight counts all assigned parts, even if the round has ended early. The message also
  // carries unsent changes of earlier steps, which need their usual weight.
  for (const protocol::Part& part : assign().parts)
    head_.weight += static_cast<double>(part.range.count);
  if (assign().merge_weight > 0) head_.weight = static_cast<double>(assign().merge_weight);
  if (passed_ == 0) head_.weight = std::max(head_.weight, 1.0);
  if (script_.merger.return_unsent()) script_.position.weights = script_.ids.next();
  change_ = script_.merger.encode(exchange_->layout(), encoding);
  stage_ = Stage::Encodes;
}

bool MergeStepper::push() {
  const auto [squares, largest] = change_->magnitude();
  if (!std::isfinite(largest)) return false;
  head_.norm = std::sqrt(squares) / (1 + script_.merger.base_norm);
  head_.largest_change = largest;
  exchange_->send_change(head_, change_->payloads());
  stage_ = Stage::Pushed;
  pushed_ = out_.now();
  pushed_weights_ = script_.position.weights;
  return true;
}

// A message with all weights leaves nothing that is worth keeping. After the last step, only
// another final message could use the unsent change.
void MergeStepper::finish() {
  const auto& [commit, arrived] = *exchange_->committed(0);
  protocol::Position& position = script_.position;
  script_.add_trained(assign().covers, commit.missing);
  if (!position.trained.empty()) {  // Others may have made steps after this worker's cut.
    const auto [begin, count] = position.trained.back();
    position.step = std::max(position.step, (begin + count - 1) / script_.global_batch + 1);
  }
  const bool takes_base = position.weights == pushed_weights_ && script_.merger.id() == merged_id();
  const std::uint32_t groups = change_->delta().groups;
  const bool has_unsent =
      groups > 0 && (groups < script_.layout.shape().depth || head_.weight == 0);
  const bool is_last = script_.last_step > 0 &&
                       script_.merger.residual == Merger::Residual::Flushed &&
                       count_of(position.trained) / script_.global_batch >= script_.last_step;
  if (takes_base) script_.merger.load_base(has_unsent && !is_last);
  position.weights = takes_base ? merged_id() : script_.ids.next();
  position.is_exact = false;
  exchange_time_ = arrived - pushed_;
  stage_ = Stage::Finished;
}

}  // namespace paceline::lockstep
