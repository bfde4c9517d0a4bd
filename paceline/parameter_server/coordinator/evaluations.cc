#include "paceline/parameter_server/coordinator/evaluations.h"

#include <algorithm>
#include <utility>

namespace paceline::parameter_server {

bool Evaluations::is_due(std::uint64_t samples) {
  previous_samples_ = std::exchange(samples_, samples);
  if (every_ == 0 || samples < next_at_) return false;
  next_at_ = (samples / every_ + 1) * every_;
  return true;
}

protocol::Evaluate Evaluations::ask(const core::EvaluationStats& what, bool last) {
  const protocol::Evaluate question{.number = ++number_,
                                    .version = what.version,
                                    .skip_older = last && purpose_ == Purpose::Curve,
                                    .wants_weights = purpose_ == Purpose::BestModel};
  open_.push_back({question, what});
  if (every_ > 0 && what.samples > 0)  // A new coordinator does not know the update before.
    open_.back().stats.previous_due =
        previous_samples_.value_or(what.samples - 1) / every_ * every_;
  return open_.back().question;
}

std::optional<core::EvaluationStats> Evaluations::answered(const protocol::Evaluated& answer) {
  while (!open_.empty() && open_.front().question.number < answer.number) open_.pop_front();
  if (open_.empty() || open_.front().question.number != answer.number) return std::nullopt;
  const Open open = std::move(open_.front());
  open_.pop_front();
  if (answer.version != open.question.version) return std::nullopt;  // The servers had moved on.
  core::EvaluationStats stats = open.stats;
  stats.accuracy = answer.accuracy;
  stats.loss = answer.loss;
  stats.recall = answer.recall;
  return stats;
}

std::vector<protocol::Evaluate> Evaluations::open() const {
  std::vector<protocol::Evaluate> questions;
  for (const Open& each : open_) questions.push_back(each.question);
  return questions;
}

std::optional<protocol::Evaluate> Evaluations::make_last(Version version) {
  const auto of_version = [&](const Open& each) { return each.question.version == version; };
  const auto found = std::ranges::find_if(open_, of_version);
  if (found == open_.end()) return std::nullopt;
  found->question.skip_older = purpose_ == Purpose::Curve;
  return found->question;
}

}  // namespace paceline::parameter_server
