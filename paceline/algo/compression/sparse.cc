#include <array>
#include <cstring>

#include "paceline/algo/compression/bits.h"
#include "paceline/algo/compression/compressor.h"
#include "paceline/base/vector_clones.h"

// A segment of Sparse has these fields. A subset is its size, and then its gaps in a Rice code.
//
//   the subset of levels that are not 0; if it is not empty, the step in bfloat16
//   the subset of those whose magnitude exceeds 1; these magnitudes in a Rice code
//   the signs
namespace paceline::compression {
namespace {

constexpr std::size_t kSegment = 4096;  // values
constexpr std::size_t kSample = 16384;  // values
constexpr float kTopLevel = 127;
// Rounding up from 0.5 would leave an error as large as the value, which the next message undoes.
constexpr float kRoundingOffset = 0.3F;
constexpr double kCodingOverhead = 1.04;  // Size of the Rice codes over the entropy.

using Subset = std::array<std::uint16_t, kSegment + 1>;  // Ascending indices.

unsigned width_of(std::size_t value) { return 64 - static_cast<unsigned>(std::countl_zero(value)); }
// Returns the low bits of a Rice code for `count` geometric values with this sum.
unsigned rice_bits(std::size_t sum, std::size_t count) { return width_of(sum / (2 * count)); }

class BitWriter {
 public:
  explicit BitWriter(std::vector<std::byte>& bytes) : bytes_(bytes) {}

  void put(std::uint64_t value, unsigned width) {  // 32 bits at most
    word_ |= value << used_;
    if ((used_ += width) >= 32) emit(4);
  }
  void put_rice(unsigned value, unsigned low) {
    unsigned zeros = value >> low;
    for (; zeros > 16; zeros -= 16) put(0, 16);
    put((2 * (value & ((1U << low) - 1)) + 1) << zeros, zeros + 1 + low);
  }
  void put_subset(std::span<const std::uint16_t> subset, std::size_t all) {
    const std::size_t size = subset.size();
    put(size, width_of(all));
    if (size == 0) return;
    const unsigned low = rice_bits(all, size);
    for (unsigned i = 0, next = 0; i < size; next = subset[i++] + 1U)
      put_rice(subset[i] - next, low);
  }
  void flush() { emit((used_ + 7) / 8); }

 private:
  void emit(unsigned count) {
    for (unsigned i = 0; i < count; ++i) bytes_.push_back(static_cast<std::byte>(word_ >> (8 * i)));
    word_ >>= 32U;
    used_ -= std::min(used_, 32U);
  }

  std::vector<std::byte>& bytes_;
  std::uint64_t word_ = 0;
  unsigned used_ = 0;
};

// Zeros follow the last byte.
class BitReader {
 public:
  explicit BitReader(std::span<const std::byte> bytes) : bytes_(bytes) {}

  unsigned get(unsigned width) {
    const auto value = static_cast<unsigned>(peek() & ((1U << width) - 1));
    at_ += width;
    return value;
  }
  std::size_t get_rice(unsigned low) {
    const std::size_t begin = at_;
    std::uint64_t word = peek();
    for (; static_cast<std::uint32_t>(word) == 0; word = peek()) {
      if ((at_ += 32) > 8 * bytes_.size()) return 0;
    }
    const auto zeros = static_cast<unsigned>(std::countr_zero(word));
    const std::size_t high = at_ + zeros - begin;
    at_ += zeros + 1 + low;
    return (high << low) | ((word >> (zeros + 1)) & ((1U << low) - 1));
  }
  std::size_t get_subset(Subset& subset, std::size_t all) {
    const std::size_t size = std::min<std::size_t>(get(width_of(all)), all);
    if (size == 0) return 0;
    const unsigned low = rice_bits(all, size);
    for (std::size_t i = 0, next = 0; i < size; next = subset[i++] + 1U)
      subset[i] = static_cast<std::uint16_t>(std::min(next + get_rice(low), all - 1));
    return size;
  }

 private:
  std::uint64_t peek() const {  // 57 bits or more
    std::uint64_t word = 0;
    const std::size_t byte = at_ / 8;
    if (byte + 8 <= bytes_.size()) {
      std::memcpy(&word, &bytes_[byte], 8);
    } else if (byte < bytes_.size()) {
      std::memcpy(&word, &bytes_[byte], bytes_.size() - byte);
    }
    return word >> (at_ % 8);
  }

  std::span<const std::byte> bytes_;
  std::size_t at_ = 0;  // bits
};

// Returns the segment's step. It is a bfloat16, so its product with a level is exact.
PACELINE_VECTOR_CLONES
float to_levels(float least_step, std::span<const float> values, std::uint8_t* __restrict levels) {
  const float largest = largest_magnitude(values);
  if (!std::isfinite(largest)) return 0;
  const float wanted = std::max({1e-30F, least_step, largest / kTopLevel});
  const float step = float_of((bits_of(wanted) + 0xffffU) & 0xffff0000U);
  const float inverse = 1 / step;
  for (std::size_t i = 0; i < values.size(); ++i)
    levels[i] = static_cast<std::uint8_t>(std::abs(values[i]) * inverse + kRoundingOffset);
  return step;
}

void put_segment(float least_step, std::span<const float> values, BitWriter& out) {
  std::array<std::uint8_t, kSegment> levels{};
  const float step = to_levels(least_step, values, levels.data());
  Subset sent;
  std::size_t count = 0;
  for (std::size_t at = 0; at < values.size(); at += 64) {
    std::uint64_t mask = 0;  // One bit for each level that is not 0.
    for (std::size_t i = 0; i < 64; i += 8) {
      std::uint64_t eight = 0;
      std::memcpy(&eight, &levels[at + i], 8);
      const std::uint64_t high_bits = (eight + 0x7f7f7f7f7f7f7f7fU) & 0x8080808080808080U;
      mask |= (high_bits * 0x0002040810204081U >> 56U) << i;
    }
    for (; mask != 0; mask &= mask - 1)
      sent[count++] =
          static_cast<std::uint16_t>(at + static_cast<unsigned>(std::countr_zero(mask)));
  }
  out.put_subset({sent.data(), count}, values.size());
  if (count == 0) return;
  out.put(bits_of(step) >> 16U, 16);
  Subset large;
  std::size_t large_count = 0;
  std::size_t excess = 0;
  for (std::size_t i = 0; i < count; ++i) {
    large[large_count] = static_cast<std::uint16_t>(i);
    large_count += levels[sent[i]] > 1 ? 1U : 0U;
    excess += levels[sent[i]] - 1U;
  }
  out.put_subset({large.data(), large_count}, count);
  const unsigned low = rice_bits(excess, large_count + 1);
  out.put(low, 3);
  for (std::size_t i = 0; i < large_count; ++i) out.put_rice(levels[sent[large[i]]] - 2U, low);
  for (std::size_t i = 0; i < count; ++i) out.put(bits_of(values[sent[i]]) >> 31U, 1);
}

void add_segment(BitReader& in, float factor, std::span<float> sums) {
  Subset sent;
  const std::size_t count = in.get_subset(sent, sums.size());
  if (count == 0) return;
  const float step = factor * float_of(in.get(16) << 16U);
  Subset large;
  const std::size_t large_count = in.get_subset(large, count);
  const unsigned low = in.get(3);
  std::array<std::uint8_t, kSegment> levels;
  std::fill_n(levels.begin(), count, std::uint8_t{1});
  for (std::size_t i = 0; i < large_count; ++i)
    levels[large[i]] = static_cast<std::uint8_t>(in.get_rice(low) + 2);
  for (std::size_t i = 0; i < count; ++i)
    sums[sent[i]] += float_of(bits_of(step * static_cast<float>(levels[i])) ^ (in.get(1) << 31U));
}

// Returns the bits that name a subset.
double entropy(double size, double all) {
  if (size <= 0 || size >= all) return 0;
  return size * std::log2(all / size) + (all - size) * std::log2(all / (all - size));
}

PACELINE_VECTOR_CLONES
double estimated_bits(std::span<const float> magnitudes, float step) {
  const float inverse = 1 / step;
  int sent = 0;
  int large = 0;
  int sum = 0;
  for (const float magnitude : magnitudes) {
    const int level = std::min(static_cast<int>(magnitude * inverse + kRoundingOffset), 127);
    sent += level > 0 ? 1 : 0;
    large += level > 1 ? 1 : 0;
    sum += level;
  }
  // A gap takes one bit at least.
  const auto subset = [](double size, double all) {
    return 2 * size > all ? all : entropy(size, all);
  };
  const auto all = static_cast<double>(magnitudes.size());
  return (sent +
          kCodingOverhead * (subset(sent, all) + subset(large, sent) + subset(large, sum - sent))) /
         all;
}

PACELINE_VECTOR_CLONES
float largest_of(std::span<const float> values) { return largest_magnitude(values); }

}  // namespace

float max_norm(std::span<const float> values) {
  const float largest = largest_of(values);
  return std::isnan(largest) ? HUGE_VALF : largest;
}

// A constant stride could hit one column of a matrix. Multiples of the golden ratio cannot.
float step_for(std::span<const float> values, double bits) {
  std::vector<float> sample(std::min(values.size(), kSample));
  for (std::size_t i = 0; i < sample.size(); ++i) {
    const std::size_t fraction = (i * 0x9e3779U) & 0xffffffU;
    sample[i] = std::abs(values[values.size() <= kSample ? i : fraction * values.size() >> 24U]);
  }
  float high = 2 * largest_magnitude(sample);
  if (!std::isfinite(high) || high < 1e-30F) return 0;
  float low = high * 1e-6F;
  for (int i = 0; i < 12; ++i) {
    const float middle = std::sqrt(low) * std::sqrt(high);
    (estimated_bits(sample, middle) > bits ? low : high) = middle;
  }
  return high;
}

void compress_sparse(float step, std::span<const float> values, std::vector<std::byte>& bytes) {
  BitWriter out(bytes);
  for (std::size_t at = 0; at < values.size(); at += kSegment)
    put_segment(step, values.subspan(at, std::min(kSegment, values.size() - at)), out);
  out.flush();
}

void add_sparse(std::span<const std::byte> bytes, float factor, std::span<float> sums) {
  BitReader in(bytes);
  for (std::size_t at = 0; at < sums.size(); at += kSegment)
    add_segment(in, factor, sums.subspan(at, std::min(kSegment, sums.size() - at)));
}

}  // namespace paceline::compression
