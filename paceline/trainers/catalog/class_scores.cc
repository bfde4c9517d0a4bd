#include "paceline/trainers/catalog/class_scores.h"

#include <cmath>
#include <numeric>

namespace paceline::trainers {
namespace {

double share_of(std::uint64_t part, std::uint64_t whole) {
  return whole == 0 ? NAN : static_cast<double>(part) / static_cast<double>(whole);
}

}  // namespace

double ClassScores::accuracy() const {
  return share_of(std::reduce(correct_.begin(), correct_.end()),
                  std::reduce(samples_.begin(), samples_.end()));
}

std::vector<double> ClassScores::recall() const {
  std::vector<double> recall;
  for (std::size_t i = 0; i < samples_.size(); ++i)
    recall.push_back(share_of(correct_[i], samples_[i]));
  return recall;
}

core::EvaluationResult evaluation_of(const Examples& samples, double loss,
                                     const ClassScores& scores) {
  if (samples.size == 0) return {};
  const double mean = loss / static_cast<double>(samples.size);
  if (samples.is_regression()) return {.loss = mean};
  return {.accuracy = scores.accuracy(), .loss = mean, .recall = scores.recall()};
}

}  // namespace paceline::trainers
