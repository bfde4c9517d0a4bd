#include "paceline/algo/coding/low_rank.h"

#include <algorithm>
#include <utility>

namespace paceline::coding {

std::optional<Ranks> ranks_for(std::uint32_t rank, std::uint32_t p, std::uint32_t q,
                               SketchKind kind) {
  Ranks ranks{rank, rank};
  if (kind == SketchKind::Oversampled) ranks = {rank + 2, rank + 6};
  if (kind == SketchKind::Double) ranks.rows = 2 * rank;
  if (ranks.columns > std::min(p, q)) return std::nullopt;
  ranks.rows = std::min(ranks.rows, p);
  const std::size_t full = std::size_t{p} * q;
  if (sketch_size(p, q, ranks) + Probes<float>::kCount >= full) return std::nullopt;
  return ranks;
}

double magnified_by(const GradientCode& code) { return std::max(1.0, code.worst_amplification()); }

AdaptiveRank::AdaptiveRank(std::uint32_t first, std::uint32_t most)
    : rank_(std::clamp(first, 1U, most)), most_(most) {}

bool AdaptiveRank::extend() {
  slack_ = 0;
  if (rank_ >= most_) return false;
  rank_ = std::min(most_, rank_ + std::max(4U, rank_ / 4));
  return true;
}

void AdaptiveRank::accept(bool is_spare) {
  constexpr std::uint32_t kPatience = 20;
  slack_ = is_spare ? slack_ + 1 : 0;
  if (slack_ < kPatience) return;
  slack_ = 0;
  rank_ = rank_ > 2 ? rank_ - 2 : 1;
}

std::vector<Coefficients> views_of(const Coefficients& decoding, Survivors survivors,
                                   std::span<const std::vector<std::uint32_t>> groups) {
  std::vector<Coefficients> views{decoding};
  if (groups.size() < 2) return views;
  for (const auto& group : groups) {
    Coefficients& view = views.emplace_back(decoding);
    for (std::size_t i = 0; i < survivors.size(); ++i) {
      if (std::ranges::binary_search(group, survivors[i])) continue;
      for (std::size_t c = 0; c < view.rows; ++c) view.values[c * view.columns + i] = 0;
    }
  }
  return views;
}

template <typename T>
LayerDecoder<T>::LayerDecoder(std::uint32_t p, std::uint32_t q, std::size_t views)
    : hooks_(views, Hook(p, q)), probes_(views) {}

template <typename T>
bool LayerDecoder<T>::is_complete() const {
  const Hook& hook = hooks_.front();
  return hook.top().cols() == 0 || hook.top().rows() == hook.left().rows();
}

template <typename T>
Eigen::MatrixXd LayerDecoder<T>::whole(const Mixing<double>& mixing) const {
  const Hook& hook = hooks_.front();
  Eigen::MatrixXd all(mixing.rows(), mixing.columns());
  all.leftCols(hook.left().cols()) = hook.left();
  if (hook.top().cols() > 0) all.rightCols(hook.top().cols()) = hook.top();
  return mixing.unmix_right(mixing.unmix_left(std::move(all)));
}

template <typename T>
void LayerDecoder<T>::extend(Ranks to, std::size_t view, std::span<const T> numbers) {
  hooks_[view].extend(to, numbers);
}

template <typename T>
void LayerDecoder<T>::probe(std::size_t view, std::span<const T> probes) {
  probes_[view].assign(probes.begin(), probes.end());
}

template <typename T>
auto LayerDecoder<T>::rebuild(const Mixing<double>& mixing, const Probes<T>& prober,
                              double tolerance, double noise) const -> std::optional<Rebuilt> {
  Rebuilt out;
  if (is_complete()) {
    out.parts.push_back(unmix(mixing, paceline::coding::rebuild(hooks_.front(), noise)));
    return out;
  }
  if (auto sum = rebuild(0, mixing, prober, tolerance, noise, out.error)) {
    out.parts.push_back(std::move(*sum));
    return out;
  }
  if (hooks_.size() < 2) return std::nullopt;
  out.error = 0;
  for (std::size_t view = 1; view < hooks_.size(); ++view) {
    auto part = rebuild(view, mixing, prober, tolerance, noise, out.error);
    if (!part) return std::nullopt;
    out.parts.push_back(std::move(*part));
  }
  return out;
}

template <typename T>
std::optional<Factors> LayerDecoder<T>::rebuild(std::size_t view, const Mixing<double>& mixing,
                                                const Probes<T>& prober, double tolerance,
                                                double noise, double& worst) const {
  Factors factors = unmix(mixing, paceline::coding::rebuild(hooks_[view], noise));
  const double error = prober.error_of(factors, std::span<const T>(probes_[view]));
  if (!(error <= tolerance)) return std::nullopt;  // This also rejects NaN.
  worst = std::max(worst, error);
  return factors;
}

template class LayerDecoder<float>;
template class LayerDecoder<double>;

}  // namespace paceline::coding
