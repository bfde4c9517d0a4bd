#include "paceline/algo/coding/layered.h"

#include <algorithm>
#include <cmath>
#include <optional>
#include <utility>

#include <Eigen/Dense>

#include "paceline/algo/coding/encode.h"
#include "paceline/algo/coding/low_rank.h"
#include "paceline/algo/coding/mixing.h"
#include "paceline/algo/coding/sketch.h"
#include "paceline/base/check.h"
#include "paceline/base/random.h"
#include "paceline/base/text.h"

namespace paceline::coding {
namespace {

using RowMajor = Eigen::Matrix<float, Eigen::Dynamic, Eigen::Dynamic, Eigen::RowMajor>;
constexpr std::size_t kProbes = Probes<float>::kCount;

// A matrix is sketched with its longer side as rows: columns of a sketch are cheaper than rows.
bool is_turned(const TensorShape& tensor) { return tensor.columns > tensor.rows; }
std::uint32_t p_of(const TensorShape& tensor) {
  return static_cast<std::uint32_t>(std::max(tensor.rows, tensor.columns));
}
std::uint32_t q_of(const TensorShape& tensor) {
  return static_cast<std::uint32_t>(std::min(tensor.rows, tensor.columns));
}

bool is_sketched(Ranks ranks) { return ranks != Ranks{}; }

std::size_t numbers_of(const TensorShape& tensor, Ranks ranks) {
  return is_sketched(ranks) ? sketch_size(p_of(tensor), q_of(tensor), ranks) : 0;
}

bool is_raise(const TensorShape& tensor, Ranks from, Ranks to) {
  const std::uint32_t p = p_of(tensor);
  const std::uint32_t q = q_of(tensor);
  return from.columns <= to.columns && from.rows <= to.rows && to.columns <= q && to.rows <= p;
}

template <typename T>
struct Mixed {
  Mixing<T> mixing;
  Probes<float> probes;
};

// Holds the mixing of each sketched tensor, and one hash over all of them.
template <typename T>
struct StepMixing {
  std::vector<std::optional<Mixed<T>>> of;
  std::uint64_t hash = 0;
};

template <typename T>
StepMixing<T> mix(const LayeredShard& shard, Version version, std::span<const Ranks> ranks) {
  // The depth leaves room for later rounds. Columns beyond it are orthonormal but not random.
  constexpr std::uint32_t kDepth = 32;
  StepMixing<T> step;
  step.of.resize(shard.tensors.size());
  for (std::size_t i = 0; i < ranks.size(); ++i) {
    if (!is_sketched(ranks[i])) continue;
    const std::uint32_t p = p_of(shard.tensors[i]);
    const std::uint32_t q = q_of(shard.tensors[i]);
    const Rng rng = Rng(shard.seed).stream("layer", shard.first + i).stream("version", version);
    step.of[i].emplace(Mixed<T>{Mixing<T>(p, q, std::max(kDepth, 2 * ranks[i].rows), rng),
                                Probes<float>(p, q, rng)});
    step.hash = (step.hash ^ step.of[i]->mixing.hash()) * 0x100000001b3U;
  }
  return step;
}

// Returns a view of a tensor's gradient for sketching. A transposed copy lives in `room`.
Gradient<float> matrix_of(const TensorShape& tensor, std::span<const float> values,
                          RowMajor& room) {
  const auto rows = static_cast<Eigen::Index>(tensor.rows);
  const auto columns = static_cast<Eigen::Index>(tensor.columns);
  if (!is_turned(tensor)) return {values.data(), rows, columns};
  room = Gradient<float>(values.data(), rows, columns).transpose();
  return {room.data(), columns, rows};
}

}  // namespace

Result<std::vector<std::size_t>> segments_of(std::span<const TensorShape> tensors,
                                             const Round& round) {
  const auto wrong = [](const std::string& what) {
    return paceline::fail(Code::InvalidArgument, cat("a round of sketches ", what));
  };
  if (round.from.size() != tensors.size() || round.to.size() != tensors.size()) {
    return wrong(cat("of ", round.to.size(), " tensors, not of ", tensors.size()));
  }
  std::size_t in_full = 0;
  std::size_t probed = 0;
  std::vector<std::size_t> segments{0};
  for (std::size_t i = 0; i < tensors.size(); ++i) {
    const auto& [from, to] = std::pair(round.from[i], round.to[i]);
    if (!is_raise(tensors[i], from, to) || (is_sketched(to) && tensors[i].columns == 1)) {
      return wrong(cat("of tensor ", i, " from ", from.columns, ", ", from.rows, " to ", to.columns,
                       ", ", to.rows, ", its shape is ", tensors[i].rows, " x ",
                       tensors[i].columns));
    }
    if (round.is_first ? is_sketched(from) : is_sketched(to) && !is_sketched(from)) {
      return wrong(cat("that is ", round.is_first ? "" : "not ", "the first one"));
    }
    if (!is_sketched(to)) in_full += tensors[i].size();
    if (is_sketched(to)) ++probed;
    if (from != to) {
      segments.push_back(numbers_of(tensors[i], to) - numbers_of(tensors[i], from));
    }
  }
  if (!round.is_first) {
    segments.erase(segments.begin());
    return segments;
  }
  segments.front() = in_full;
  segments.push_back(kProbes * probed);
  return segments;
}

std::size_t payload_floats(std::span<const std::size_t> segments, std::uint32_t components) {
  std::size_t floats = 0;
  for (const std::size_t size : segments) floats += component_length(size, components);
  return floats;
}

// ---- Sketcher ----

struct Sketcher::State {
  LayeredShard shard;
  StepMixing<float> mixings;
  std::vector<std::vector<float>> numbers;  // of each partition
  RowMajor room;

  void take_numbers(const Round& round, std::span<const float> gradient, std::vector<float>& out);
};

Sketcher::Sketcher(LayeredShard shard) : state_(std::make_unique<State>()) {
  state_->shard = std::move(shard);
}
Sketcher::~Sketcher() = default;
Sketcher::Sketcher(Sketcher&&) noexcept = default;

void Sketcher::begin(Version version, std::span<const Ranks> ranks) {
  state_->mixings = mix<float>(state_->shard, version, ranks);
}

std::uint64_t Sketcher::mixing() const { return state_->mixings.hash; }

bool Sketcher::can_encode(const Round& round) const {
  const auto& of = state_->mixings.of;
  if (round.to.size() != of.size() || round.from.size() != of.size()) return false;
  for (std::size_t i = 0; i < of.size(); ++i) {
    if (round.from[i] != round.to[i] && !of[i]) return false;
  }
  return true;
}

void Sketcher::State::take_numbers(const Round& round, std::span<const float> gradient,
                                   std::vector<float>& out) {
  std::size_t at = 0;
  const auto next = [&](std::size_t count) {
    at += count;
    return std::span(out).subspan(at - count, count);
  };
  const auto each = [&](auto wanted, auto take) {
    std::size_t begin = 0;
    for (std::size_t i = 0; i < shard.tensors.size(); ++i) {
      const std::size_t size = shard.tensors[i].size();
      if (wanted(i)) take(i, gradient.subspan(begin, size));
      begin += size;
    }
  };
  if (round.is_first) {
    each([&](std::size_t i) { return !is_sketched(round.to[i]); },
         [&](std::size_t, std::span<const float> values) {
           std::ranges::copy(values, next(values.size()).begin());
         });
  }
  each([&](std::size_t i) { return round.from[i] != round.to[i]; },
       [&](std::size_t i, std::span<const float> values) {
         const TensorShape& tensor = shard.tensors[i];
         sketch<float>(mixings.of[i]->mixing, matrix_of(tensor, values, room), round.from[i],
                       round.to[i],
                       next(numbers_of(tensor, round.to[i]) - numbers_of(tensor, round.from[i])));
       });
  if (!round.is_first) return;
  each([&](std::size_t i) { return is_sketched(round.to[i]); },
       [&](std::size_t i, std::span<const float> values) {
         mixings.of[i]->probes.of(matrix_of(shard.tensors[i], values, room), next(kProbes));
       });
}

void Sketcher::encode(const Round& round, std::span<const std::span<const float>> partitions,
                      std::span<const double> weights, std::uint32_t components,
                      std::span<float> payload) {
  const auto segments = *segments_of(state_->shard.tensors, round);
  PACELINE_CHECK(payload.size() == payload_floats(segments, components), "room for the round");
  std::size_t size = 0;
  for (const std::size_t segment : segments) size += segment;
  state_->numbers.resize(partitions.size());
  for (std::size_t h = 0; h < partitions.size(); ++h) {
    state_->numbers[h].resize(partitions[h].empty() ? 0 : size);
    if (!partitions[h].empty()) state_->take_numbers(round, partitions[h], state_->numbers[h]);
  }
  std::size_t begin = 0;
  std::size_t at = 0;
  std::vector<std::span<const float>> parts(partitions.size());
  for (const std::size_t segment : segments) {
    for (std::size_t h = 0; h < parts.size(); ++h) {
      const std::span<const float> all = state_->numbers[h];
      parts[h] = all.empty() ? all : all.subspan(begin, segment);
    }
    const std::size_t length = component_length(segment, components);
    coding::encode<float>(weights, components, parts, payload.subspan(at, length));
    begin += segment;
    at += length;
  }
}

// ---- LayeredDecoder ----

struct LayeredDecoder::State {
  struct Layer {
    AdaptiveRank rank{1, 1};
    bool may_pay = false;       // A sketch may be worth using for this tensor.
    std::uint32_t in_full = 0;  // steps since its last sketch
    std::optional<LayerDecoder<float>> decoder;
    // Without parts if the decoder is complete.
    std::optional<LayerDecoder<float>::Rebuilt> rebuilt;
  };

  LowRankOptions options;
  LayeredShard shard;
  GradientCode& code;
  double tolerance = 0;
  double noise = 0;
  std::vector<Layer> layers;        // [tensors]
  std::vector<Ranks> ranks;         // for the next step's first round
  std::vector<std::size_t> begins;  // offset of each tensor in the shard
  std::vector<float> sum;           // the tensors that arrive in full
  std::optional<StepMixing<double>> mixings;
  Version version = 0;     // version of the mixings
  Round round;             // round in progress
  std::uint32_t made = 0;  // rounds received in this step

  void draw(Version of);
  void first(std::span<const Coefficients> views, std::span<const std::span<const float>> payloads,
             std::span<const std::size_t> segments);
  void more(std::span<const Coefficients> views, std::span<const std::span<const float>> payloads,
            std::span<const std::size_t> segments);
  void scatter(std::span<const float> in_full);
  void rebuild();
  void raise(std::size_t tensor);
  bool is_enough() const;
  void hand_over(std::size_t tensor, const Take& take, std::vector<Product>* products);
  void settle(std::size_t tensor);
  void look_again(std::size_t tensor);
  std::optional<Ranks> sketch_of(std::size_t tensor) const;
};

namespace {

// Decodes the payloads segment by segment, in each view.
class Segments {
 public:
  Segments(std::span<const Coefficients> views, std::span<const std::span<const float>> payloads)
      : views_(views), payloads_(payloads.begin(), payloads.end()) {}

  // Decodes the next segment in all views or only in the first. Returns [views][size].
  std::vector<std::vector<float>> next(std::size_t size, bool in_all_views) {
    const std::size_t length =
        component_length(size, static_cast<std::uint32_t>(views_.front().rows));
    std::vector<std::span<const float>> parts;
    for (const auto& payload : payloads_) parts.push_back(payload.subspan(at_, length));
    at_ += length;
    std::vector<std::vector<float>> out(in_all_views ? views_.size() : 1);
    for (std::size_t v = 0; v < out.size(); ++v) {
      out[v].resize(size);
      decode<float>(views_[v], parts, out[v]);
    }
    return out;
  }

 private:
  std::span<const Coefficients> views_;
  std::vector<std::span<const float>> payloads_;
  std::size_t at_ = 0;
};

}  // namespace

LayeredDecoder::LayeredDecoder(const LowRankOptions& options, LayeredShard shard,
                               GradientCode& code)
    : state_(std::make_unique<State>(
          State{.options = options, .shard = std::move(shard), .code = code})) {
  State& state = *state_;
  const double magnified = magnified_by(code);
  state.tolerance = options.tolerance.value_or(
      (options.sketch == SketchKind::Square ? kSquareTolerance : kTolerance) * magnified);
  state.noise = kNoise<float> * magnified;
  std::size_t begin = 0;
  state.layers.resize(state.shard.tensors.size());
  state.ranks.resize(state.shard.tensors.size());
  for (std::size_t i = 0; i < state.layers.size(); ++i) {
    const TensorShape& tensor = state.shard.tensors[i];
    state.begins.push_back(begin);
    begin += tensor.size();
    State::Layer& layer = state.layers[i];
    layer.may_pay =
        tensor.columns > 1 && ranks_for(1, p_of(tensor), q_of(tensor), options.sketch).has_value();
    if (!layer.may_pay) continue;
    layer.rank = AdaptiveRank(options.rank.value_or(kFirstRank), q_of(tensor));
    state.ranks[i] = state.sketch_of(i).value_or(Ranks{});
  }
  state.sum.resize(begin);
}

LayeredDecoder::~LayeredDecoder() = default;

const std::vector<Ranks>& LayeredDecoder::ranks() const { return state_->ranks; }

std::size_t LayeredDecoder::first_payload_floats() const {
  const State& state = *state_;
  const Round first{std::vector<Ranks>(state.ranks.size()), state.ranks, true};
  return payload_floats(*segments_of(state.shard.tensors, first), state.code.shape().components);
}

std::uint64_t LayeredDecoder::mixing(Version version) {
  state_->draw(version);
  return state_->mixings->hash;
}

bool LayeredDecoder::has_sum() const { return state_->made > 0 && state_->is_enough(); }

const Round* LayeredDecoder::missing() const {
  return state_->made == 0 || state_->is_enough() ? nullptr : &state_->round;
}

std::size_t LayeredDecoder::missing_payload_floats() const {
  return payload_floats(*segments_of(state_->shard.tensors, state_->round),
                        state_->code.shape().components);
}

void LayeredDecoder::begin(std::vector<Ranks> ranks) {
  state_->ranks = std::move(ranks);
  state_->mixings.reset();
  state_->made = 0;
}

Status LayeredDecoder::take(Version version, Survivors survivors,
                            std::span<const std::span<const float>> payloads) {
  State& state = *state_;
  auto decoding = state.code.decoding_of(survivors);
  if (!decoding) return paceline::fail(decoding.error());
  const auto views = views_of(**decoding, survivors, state.code.groups());
  if (state.made == 0) {
    state.draw(version);
    state.round = {std::vector<Ranks>(state.ranks.size()), state.ranks, true};
  }
  const auto segments = *segments_of(state.shard.tensors, state.round);
  for (const auto& payload : payloads) {
    PACELINE_CHECK(payload.size() == payload_floats(segments, state.code.shape().components),
                   "payloads of this round");
  }
  if (state.made == 0) {
    state.first(views, payloads, segments);
  } else {
    state.more(views, payloads, segments);
  }
  ++state.made;
  state.rebuild();
  return {};
}

void LayeredDecoder::finish(const Take& take, std::vector<Product>* products) {
  State& state = *state_;
  PACELINE_CHECK(has_sum(), "a sum that is there");
  for (std::size_t i = 0; i < state.layers.size(); ++i) {
    state.settle(i);
    state.hand_over(i, take, products);
    state.layers[i].decoder.reset();
    state.layers[i].rebuilt.reset();
  }
  state.made = 0;
}

void LayeredDecoder::State::draw(Version of) {
  if (mixings && version == of) return;
  mixings = mix<double>(shard, of, ranks);
  version = of;
}

// Returns nothing if the tensor should be sent in full. A sketch must save at least a tenth of the
// numbers to be worth the mixing.
std::optional<Ranks> LayeredDecoder::State::sketch_of(std::size_t tensor) const {
  const TensorShape& shape = shard.tensors[tensor];
  const auto sketch =
      ranks_for(layers[tensor].rank.rank(), p_of(shape), q_of(shape), options.sketch);
  if (options.sketch == SketchKind::Square) return sketch;
  if (!sketch || 10 * numbers_of(shape, *sketch) > 9 * shape.size()) return std::nullopt;
  return sketch;
}

void LayeredDecoder::State::first(std::span<const Coefficients> views,
                                  std::span<const std::span<const float>> payloads,
                                  std::span<const std::size_t> segments) {
  Segments from(views, payloads);
  scatter(from.next(segments.front(), false).front());
  std::vector<std::size_t> sketched;
  for (std::size_t i = 0; i < layers.size(); ++i) {
    Layer& layer = layers[i];
    layer.decoder.reset();
    layer.rebuilt.reset();
    if (!is_sketched(round.to[i])) continue;
    sketched.push_back(i);
    const TensorShape& tensor = shard.tensors[i];
    layer.decoder.emplace(p_of(tensor), q_of(tensor), views.size());
    const auto numbers = from.next(numbers_of(tensor, round.to[i]), true);
    for (std::size_t v = 0; v < views.size(); ++v) {
      layer.decoder->extend(round.to[i], v, std::span<const float>(numbers[v]));
    }
  }
  const auto probes = from.next(segments.back(), true);
  for (std::size_t s = 0; s < sketched.size(); ++s) {
    for (std::size_t v = 0; v < views.size(); ++v) {
      layers[sketched[s]].decoder->probe(
          v, std::span<const float>(probes[v]).subspan(s * kProbes, kProbes));
    }
  }
}

void LayeredDecoder::State::more(std::span<const Coefficients> views,
                                 std::span<const std::span<const float>> payloads,
                                 std::span<const std::size_t> segments) {
  Segments from(views, payloads);
  auto segment = segments.begin();
  for (std::size_t i = 0; i < layers.size(); ++i) {
    if (round.from[i] == round.to[i]) continue;
    // For a whole matrix we decode only the sum. Each group's part would be just as large.
    const bool is_whole = round.to[i].columns == q_of(shard.tensors[i]);
    const auto numbers = from.next(*segment++, !is_whole);
    for (std::size_t v = 0; v < numbers.size(); ++v) {
      layers[i].decoder->extend(round.to[i], v, std::span<const float>(numbers[v]));
    }
  }
}

// Copies the tensors that arrived in full to their places in `sum`.
void LayeredDecoder::State::scatter(std::span<const float> in_full) {
  for (std::size_t i = 0; i < layers.size(); ++i) {
    if (is_sketched(round.to[i])) continue;
    const std::size_t size = shard.tensors[i].size();
    std::ranges::copy(in_full.first(size), sum.begin() + static_cast<std::ptrdiff_t>(begins[i]));
    in_full = in_full.subspan(size);
  }
}

bool LayeredDecoder::State::is_enough() const {
  return std::ranges::all_of(layers,
                             [](const Layer& layer) { return !layer.decoder || layer.rebuilt; });
}

// Rebuilds the layers whose sketches suffice, and raises the others' ranks for the next round.
void LayeredDecoder::State::rebuild() {
  round.from = round.to;
  round.is_first = false;
  for (std::size_t i = 0; i < layers.size(); ++i) {
    Layer& layer = layers[i];
    if (!layer.decoder || layer.rebuilt) continue;
    const Mixed<double>& mixed = *mixings->of[i];
    if (layer.decoder->is_complete()) {
      layer.rebuilt.emplace();
    } else {
      layer.rebuilt = layer.decoder->rebuild(mixed.mixing, mixed.probes, tolerance, noise);
    }
    if (!layer.rebuilt) raise(i);
  }
}

void LayeredDecoder::State::raise(std::size_t i) {
  Layer& layer = layers[i];
  const Ranks from = layer.decoder->ranks();
  // After begin() the rank may have grown already, in the step before.
  const auto known = sketch_of(i);
  const bool can = !known || known->columns > from.columns || layer.rank.extend();
  const auto more = can && made + 1 < kRounds ? sketch_of(i) : std::nullopt;
  const std::uint32_t all = q_of(shard.tensors[i]);
  round.to[i] = more ? Ranks{std::max(from.columns, more->columns), std::max(from.rows, more->rows)}
                     : Ranks{all, from.rows};
}

void LayeredDecoder::State::hand_over(std::size_t i, const Take& take,
                                      std::vector<Product>* products) {
  const TensorShape& tensor = shard.tensors[i];
  const std::size_t begin = begins[i];
  const Layer& layer = layers[i];
  if (!layer.decoder || layer.decoder->is_complete()) {
    const std::span<float> values = std::span(sum).subspan(begin, tensor.size());
    if (layer.decoder) {
      const Eigen::MatrixXf whole =
          layer.decoder->whole(mixings->of[i]->mixing).template cast<float>();
      Eigen::Map<RowMajor> out(values.data(), static_cast<Eigen::Index>(tensor.rows),
                               static_cast<Eigen::Index>(tensor.columns));
      if (is_turned(tensor)) {
        out = whole.transpose();
      } else {
        out = whole;
      }
    }
    for (std::size_t at = 0; at < values.size(); at += kDecodeBlock) {
      take(begin + at, values.subspan(at, std::min(kDecodeBlock, values.size() - at)));
    }
    return;
  }
  // Each part becomes a product [rows, k] [k, columns] in the tensor's own orientation.
  std::vector<std::pair<Eigen::MatrixXf, Eigen::MatrixXf>> factors;
  for (const Factors& part : layer.rebuilt->parts) {
    if (is_turned(tensor)) {
      factors.emplace_back(part.right.transpose().cast<float>(),
                           part.left.transpose().cast<float>());
    } else {
      factors.emplace_back(part.left.cast<float>(), part.right.cast<float>());
    }
  }
  if (products != nullptr) {
    Product product{begin, tensor.rows, tensor.columns};
    for (const auto& [left, right] : factors) {
      const RowMajor by_rows = right;
      product.left.insert(product.left.end(), left.data(), left.data() + left.size());
      product.right.insert(product.right.end(), by_rows.data(), by_rows.data() + by_rows.size());
    }
    if (product.left.size() + product.right.size() < tensor.size())
      return products->push_back(std::move(product));
  }
  const std::size_t rows = std::max<std::size_t>(1, kDecodeBlock / tensor.columns);
  RowMajor block;
  for (std::size_t row = 0; row < tensor.rows; row += rows) {
    const auto count = static_cast<Eigen::Index>(std::min(rows, tensor.rows - row));
    block.setZero(count, static_cast<Eigen::Index>(tensor.columns));
    for (const auto& [left, right] : factors) {
      block.noalias() += left.middleRows(static_cast<Eigen::Index>(row), count) * right;
    }
    take(begin + row * tensor.columns, {block.data(), static_cast<std::size_t>(block.size())});
  }
}

// Chooses the tensor's rank for the next step.
void LayeredDecoder::State::settle(std::size_t i) {
  Layer& layer = layers[i];
  if (!layer.may_pay) return;
  if (options.rank) {
    layer.rank = AdaptiveRank(*options.rank, q_of(shard.tensors[i]));
  } else if (layer.decoder) {
    layer.in_full = 0;
    if (!layer.decoder->is_complete()) {
      double ratio = 0;
      for (const Factors& part : layer.rebuilt->parts) {
        ratio = std::max(ratio, spectrum_ratio(part, layer.rank.rank()));
      }
      layer.rank.accept(options.tolerance ? layer.rebuilt->error < *options.tolerance / 2
                                          : ratio < AdaptiveRank::kSpare);
    }
  } else {
    look_again(i);
  }
  ranks[i] = sketch_of(i).value_or(Ranks{});
}

// A tensor that is sent in full gives no sign that a smaller rank would do. So we estimate the rank
// of its sum every kEvery steps.
void LayeredDecoder::State::look_again(std::size_t i) {
  constexpr std::uint32_t kEvery = 50;
  constexpr std::uint32_t kMaxColumns = 1024;  // A larger QR takes longer than it is worth.
  Layer& layer = layers[i];
  const TensorShape& tensor = shard.tensors[i];
  if (++layer.in_full % kEvery != 0 || q_of(tensor) > kMaxColumns) return;
  const std::span<const float> values = std::span(sum).subspan(begins[i], tensor.size());
  RowMajor room;
  const Eigen::MatrixXd whole = matrix_of(tensor, values, room).cast<double>();
  if (!whole.allFinite()) return;
  // The norm of a pivoted R factor below its first r rows bounds the best error of rank r.
  const Eigen::ColPivHouseholderQR<Eigen::MatrixXd> qr(whole);
  const Eigen::Index q = whole.cols();
  const double most = tolerance * whole.norm();
  double rest = 0;
  Eigen::Index rank = q;
  while (rank > 1) {
    rest += qr.matrixR().row(rank - 1).tail(q - rank + 1).squaredNorm();
    if (std::sqrt(rest) > most) break;
    --rank;
  }
  layer.rank = AdaptiveRank(static_cast<std::uint32_t>(rank), q_of(tensor));
}

}  // namespace paceline::coding
