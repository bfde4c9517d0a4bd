#include "paceline/trainers/catalog/class_scores.h"

#include <cmath>
#include <numeric>

namespace paceline::trainers {
namespace {

double share_of(std::uint64_t part, std::uint64_t whole) {
  return whole == 0 ? NAN : static_cast<double>(part) / static_cast<double>(whole);
}

}  // namespace

core::EvaluationResult ClassScores::result(const Examples& samples, double loss) const {
  if (samples.size == 0) return {};
  const double mean = loss / static_cast<double>(samples.size);
  if (samples.is_regression()) return {.loss = mean};
  const double accuracy = share_of(std::reduce(correct_.begin(), correct_.end()),
                                   std::reduce(samples_.begin(), samples_.end()));
  core::EvaluationResult scores{.accuracy = accuracy, .loss = mean};
  for (std::size_t i = 0; i < samples_.size(); ++i)
    scores.recall.push_back(share_of(correct_[i], samples_[i]));
  return scores;
}

}  // namespace paceline::trainers
