#include "paceline/compression/sparse.h"

#include <algorithm>
#include <bit>
#include <cmath>
#include <cstring>
#include <utility>
#include <vector>

#include "paceline/base/vector_clones.h"
#include "paceline/kernels/norms.h"

namespace paceline::compression::sparse {
namespace {

using kernels::bits_of;
using kernels::float_of;
using kernels::minus;

constexpr std::size_t kStripTiles = 16;  // The choices of a strip stay in the cache.
constexpr std::size_t kCacheLine = 64;
constexpr float kMinScale = 1e-30F;  // Some devices have no subnormal numbers.

// Points to the value and the row that each lane of a group has chosen.
struct Choices {
  float* values;
  std::int32_t* rows;
  Choices operator+(std::size_t lanes) const { return {values + lanes, rows + lanes}; }
};

class ChoiceTable {
 public:
  explicit ChoiceTable(std::size_t size) : values_(size + kCacheLine), rows_(size + kCacheLine) {}
  Choices at(std::size_t index) { return Choices{aligned(values_), aligned(rows_)} + index; }
  void clear() { std::ranges::fill(values_, 0.0F); }

 private:
  template <typename T>
  static T* aligned(std::vector<T>& all) {
    return all.data() + -std::bit_cast<std::uintptr_t>(all.data()) % kCacheLine / sizeof(T);
  }

  std::vector<float> values_;
  std::vector<std::int32_t> rows_;
};

// What a term adds to one layer.
struct Addend {
  Choices choices;
  std::int32_t row = -1;
  float to_base = 0;
  float to_weights = 0;
};

std::int32_t levels_of(Shape shape) {
  return static_cast<std::int32_t>(127 / ((shape.depth + shape.groups - 1) / shape.groups));
}

inline float only_if(bool condition, float value) {
  return float_of(bits_of(value) & (condition ? ~0U : 0));
}

// Ties go to even.
inline float rounded(float value, std::uint32_t dropped_bits) {
  const std::uint32_t bits = bits_of(value);
  const std::uint32_t low = (1U << dropped_bits) - 1;
  const std::uint32_t carry = low / 2 + ((bits >> dropped_bits) & low & 1U);
  return float_of((bits + ((bits & 0x7fffffffU) < 0x7f800000U ? carry : 0)) & ~low);
}

PACELINE_VECTOR_CLONES
void encode(const float* __restrict values, const std::int32_t* __restrict rows,
            std::int32_t levels, float limit, std::byte* __restrict block) {
  const auto top = static_cast<float>(levels);
  const float largest = std::min(kernels::largest_magnitude(values, kLanes), limit);
  const float scale = rounded(std::max(largest * (1 / top), kMinScale), 16);
  const auto stored = static_cast<std::uint16_t>(bits_of(scale) >> 16U);
  std::memcpy(block + kLanes, &stored, sizeof stored);
  for (std::size_t i = 0; i < kLanes; ++i) {
    const float steps = std::abs(values[i] / scale) + 0.5F;
    const auto level = static_cast<std::int32_t>(float_of(std::min(bits_of(steps), bits_of(top))));
    const std::int32_t code = std::min(level, 1) * rows[i] * levels + level;
    block[i] = static_cast<std::byte>(bits_of(values[i]) >> 31U != 0 ? -code : code);
  }
}

PACELINE_VECTOR_CLONES
void decode(const std::byte* __restrict block, std::int32_t levels, float* __restrict values,
            std::int32_t* __restrict rows) {
  std::uint16_t stored = 0;
  std::memcpy(&stored, block + kLanes, sizeof stored);
  const float scale = float_of(std::uint32_t{stored} << 16U);
  const float inverse = 1 / static_cast<float>(levels);
  for (std::size_t i = 0; i < kLanes; ++i) {
    const auto code = static_cast<std::int32_t>(static_cast<std::int8_t>(block[i]));
    rows[i] = static_cast<std::int32_t>((static_cast<float>(std::abs(code)) - 0.5F) * inverse);
    values[i] = scale * static_cast<float>(code - rows[i] * (code < 0 ? -levels : levels));
  }
}

PACELINE_VECTOR_CLONES
void add_to_base(Addend term, std::size_t count, float* __restrict base) {
  for (std::size_t i = 0; i < count; ++i)
    base[i] += only_if(term.choices.rows[i] == term.row, term.to_base * term.choices.values[i]);
}

// Integers order the magnitudes too, and a NaN wins.
inline void keep_larger(float value, std::int32_t row, float& best, std::int32_t& best_row) {
  const std::uint32_t wins = bits_of(value) << 1U > bits_of(best) << 1U ? ~0U : 0;
  best = float_of(bits_of(best) ^ ((bits_of(best) ^ bits_of(value)) & wins));
  best_row ^= (best_row ^ row) & static_cast<std::int32_t>(wins);
}

PACELINE_VECTOR_CLONES
void choose(const float* layer, std::int32_t row, float* __restrict values,
            std::int32_t* __restrict rows) {
  for (std::size_t i = 0; i < kLanes; ++i) keep_larger(layer[i], row, values[i], rows[i]);
}

// The address need not be valid.
[[gnu::always_inline]] inline void prefetch_lanes(const float* values, std::size_t ahead) {
  const std::uintptr_t address = std::bit_cast<std::uintptr_t>(values) + ahead * sizeof(float);
  for (std::size_t byte = 0; byte < kLanes * sizeof(float); byte += kCacheLine)
    __builtin_prefetch(std::bit_cast<const void*>(address + byte));
}

// A usual merge has two terms. In a single loop, the arithmetic hides behind the wait for memory.
// `next` has the weights and the base of the next call.
PACELINE_VECTOR_CLONES
void add_and_choose(Addend a, Addend b, std::size_t count,
                    std::pair<const float*, const float*> next, std::uint32_t dropped_bits,
                    float* __restrict weights, float* __restrict base, std::int32_t row,
                    float* __restrict values, std::int32_t* __restrict rows) {
  const auto loop = [&](std::size_t begin, std::size_t size, auto round)
      __attribute__((always_inline)) {
    for (std::size_t lane = 0; lane < size; ++lane) {
      const std::size_t i = begin + lane;
      const float first = only_if(a.choices.rows[i] == a.row, a.choices.values[i]);
      const float second = only_if(b.choices.rows[i] == b.row, b.choices.values[i]);
      const float before = round(base[i]);
      const float after = round(base[i] = base[i] + a.to_base * first + b.to_base * second);
      const float own = weights[i] + a.to_weights * first + b.to_weights * second;
      weights[i] = round(own + minus(after, before));
      keep_larger(minus(weights[i], after), row, values[i], rows[i]);
    }
  };
  std::size_t at = 0;
  for (; dropped_bits == 0 && at + kLanes <= count; at += kLanes) {
    prefetch_lanes(next.first, at);
    prefetch_lanes(next.second, at);
    loop(at, kLanes, [](float value) { return value; });
  }
  loop(at, count - at, [&](float value) { return rounded(value, dropped_bits); });
}

// Carries a Merge out for a few tiles at a time.
class Strips {
 public:
  explicit Strips(const Merge& merge) : merge_(merge) {
    for (const Term& term : merge.terms) decoded_.emplace_back(term.groups * stride_);
    for (const Run& run : merge.runs) starts_.push_back(starts_.back() + run.count);
  }

  void merge(std::size_t first, std::size_t tiles) {
    const auto [depth, groups] = merge_.shape;
    decode_terms(first, tiles);
    for (std::uint32_t group = 0; group < groups; ++group) {
      best_.clear();
      for (std::uint32_t layer = group; layer < depth; layer += groups) {
        const std::size_t begin = layer * lanes_ + first * kLanes;
        const std::size_t end = std::min(begin + tiles * kLanes, merge_.base.size());
        for (std::size_t at = begin; at < end;) at += merge_run(layer, at - begin, at, end);
      }
      for (std::size_t tile = 0; merge_.out != nullptr && tile < tiles; ++tile) {
        const auto [values, rows] = best_.at(tile * kLanes);
        encode(values, rows, levels_, HUGE_VALF,
               merge_.out + ((first + tile) * groups + group) * kBlockBytes);
      }
    }
  }

 private:
  void decode_terms(std::size_t first, std::size_t tiles) {
    for (std::size_t i = 0; i < decoded_.size(); ++i) {
      const Term& term = merge_.terms[i];
      const std::int32_t levels = levels_of({merge_.shape.depth, term.groups});
      const std::byte* block = term.blocks + first * term.groups * kBlockBytes;
      for (std::size_t tile = 0; tile < tiles; ++tile) {
        for (std::size_t group = 0; group < term.groups; ++group, block += kBlockBytes) {
          const auto [values, rows] = decoded_[i].at(group * stride_ + tile * kLanes);
          decode(block, levels, values, rows);
        }
      }
    }
  }

  Addend addend(std::size_t index, std::uint32_t layer, std::size_t lane) {
    if (index >= decoded_.size()) return {ignored_.at(lane)};
    const Term& term = merge_.terms[index];
    return {decoded_[index].at(layer % term.groups * stride_ + lane),
            static_cast<std::int32_t>(layer / term.groups), term.to_base, term.to_weights};
  }

  Run run_from(std::size_t at) const {
    const auto start = std::ranges::upper_bound(starts_, at) - 1;
    const Run& run = merge_.runs[static_cast<std::size_t>(start - starts_.begin())];
    const auto skipped = static_cast<std::uint32_t>(at - *start);
    return {run.weights + skipped, run.count - skipped, run.dropped_bits};
  }

  // Stops at `end` or at the end of a run. Returns the number of weights that it has merged.
  std::size_t merge_run(std::uint32_t layer, std::size_t lane, std::size_t at, std::size_t end) {
    float* const base = &merge_.base[at];
    if (merge_.runs.empty()) {
      for (std::size_t i = 0; i < decoded_.size(); ++i)
        add_to_base(addend(i, layer, lane), end - at, base);
      return end - at;
    }
    const Run run = run_from(at);
    const std::size_t count = std::min<std::size_t>(end - at, run.count);
    const auto [depth, groups] = merge_.shape;
    const auto row = static_cast<std::int32_t>(layer / groups);
    const std::size_t next = layer + groups < depth ? layer + groups : layer % groups + 1;
    const std::size_t ahead = std::min(at - layer * lanes_ + next * lanes_, merge_.base.size() - 1);
    for (std::size_t i = 0; i == 0 || i < decoded_.size(); i += 2) {
      const auto [values, rows] = (i + 2 < decoded_.size() ? ignored_ : best_).at(lane);
      add_and_choose(addend(i, layer, lane), addend(i + 1, layer, lane), count,
                     {run_from(ahead).weights, &merge_.base[ahead]}, run.dropped_bits, run.weights,
                     base, row, values, rows);
    }
    return count;
  }

  const Merge& merge_;
  const std::size_t lanes_ = merge_.shape.tiles(merge_.base.size()) * kLanes;
  const std::size_t stride_ = std::min(lanes_, kStripTiles* kLanes);
  const std::int32_t levels_ = levels_of(merge_.shape);
  std::vector<ChoiceTable> decoded_;    // [terms] Each is [groups, stride].
  std::vector<std::size_t> starts_{0};  // of the runs
  ChoiceTable best_{stride_};
  ChoiceTable ignored_{stride_};
};

}  // namespace

Shape Shape::of(std::size_t count, double bits) {
  if (count == 0) return {};
  const std::size_t tiles = Shape{kMaxDepth}.tiles(count);
  const auto depth = static_cast<std::uint32_t>((count - 1) / (tiles * kLanes) + 1);
  const double groups = std::round(bits * depth * kLanes / (8 * kBlockBytes));
  return {depth, groups > 1 ? static_cast<std::uint32_t>(std::min<double>(groups, depth)) : 1};
}

void Merge::run(std::size_t part, std::size_t parts) const {
  const std::size_t tiles = shape.tiles(base.size());
  const std::size_t end = tiles * (part + 1) / parts;
  Strips strips(*this);
  for (std::size_t first = tiles * part / parts; first < end; first += kStripTiles)
    strips.merge(first, std::min(kStripTiles, end - first));
}

void compress(Shape shape, std::span<const float> values, float limit, std::byte* blocks) {
  ChoiceTable table(kLanes);
  const Choices best = table.at(0);
  for (; values.size() >= shape.tile(); values = values.subspan(shape.tile())) {
    for (std::size_t group = 0; group < shape.groups; ++group, blocks += kBlockBytes) {
      table.clear();
      std::int32_t row = 0;
      for (std::size_t layer = group; layer < shape.depth; layer += shape.groups)
        choose(&values[layer * kLanes], row++, best.values, best.rows);
      encode(best.values, best.rows, levels_of(shape), limit, blocks);
    }
  }
}

void add_decompressed(Shape shape, const std::byte* blocks, float factor, std::span<float> sums) {
  ChoiceTable table(kLanes);
  for (; sums.size() >= shape.tile(); sums = sums.subspan(shape.tile())) {
    for (std::size_t group = 0; group < shape.groups; ++group, blocks += kBlockBytes) {
      Addend term{table.at(0), 0, factor};
      decode(blocks, levels_of(shape), term.choices.values, term.choices.rows);
      for (std::size_t layer = group; layer < shape.depth; layer += shape.groups, ++term.row)
        add_to_base(term, kLanes, &sums[layer * kLanes]);
    }
  }
}

Magnitude measure(Shape shape, std::span<const std::byte> blocks) {
  const std::int32_t levels = levels_of(shape);
  Magnitude found;
  for (; blocks.size() >= kBlockBytes; blocks = blocks.subspan(kBlockBytes)) {
    std::uint16_t stored = 0;
    std::memcpy(&stored, &blocks[kLanes], sizeof stored);
    const float scale = float_of((stored & 0x7fffU) << 16U);
    if (scale < 2 * kMinScale) continue;  // Zeros have that scale.
    const float largest = static_cast<float>(levels) * scale;
    found.largest = std::max(found.largest, std::isnan(largest) ? HUGE_VALF : largest);
    found.squares += static_cast<double>(largest) * largest;
  }
  return found;
}

}  // namespace paceline::compression::sparse
