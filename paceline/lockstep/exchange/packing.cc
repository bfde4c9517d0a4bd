#include "paceline/lockstep/exchange/packing.h"

#include <algorithm>
#include <cstring>
#include <utility>

#include "paceline/base/finite.h"

namespace paceline::lockstep {
namespace {

// An aggregator never learns the model's size, so these bound what a peer can make it keep.
constexpr std::size_t kMaxErrorFloats = std::size_t{1} << 31U;
constexpr std::size_t kMaxErrors = std::size_t{1} << 16U;
constexpr double kMaxErrorSquares = 1e76;  // Smaller errors are finite in bfloat16 too.

// The kernels only read the source of a pass.
std::array<TensorView, 1> view_of(std::span<const float> values, std::size_t offset) {
  return {{{const_cast<float*>(values.data()), kernels::Element::Float32, offset, values.size()}}};
}

std::size_t wide_floats(const BucketFormat& format) {
  return format.compression == Compression::BFloat16 ? format.lossless : format.floats;
}

// It stands before the body of each summand.
struct SummandHead {
  std::uint32_t bytes = 0;
  float share = 0;
  std::uint32_t groups = 0;
};

std::span<const std::byte> bytes_in(const Payload& payload) {
  return payload ? payload->bytes() : std::span<const std::byte>();
}

}  // namespace

std::size_t dense_bytes(const BucketFormat& format) {
  const std::size_t wide = wide_floats(format);
  return wide * sizeof(float) + (format.floats - wide) * sizeof(kernels::Half);
}

std::array<TensorView, 2> dense_parts(const BucketFormat& format, const Payload& payload) {
  const std::size_t wide = wide_floats(format);
  auto* const bytes = const_cast<std::byte*>(payload->bytes().data());
  return {{{bytes, kernels::Element::Float32, format.begin, wide},
           {bytes + wide * sizeof(float), kernels::Element::BFloat16, format.begin + wide,
            format.floats - wide}}};
}

std::size_t block_bytes(const BucketFormat& format, std::uint32_t groups) {
  return sparse::Shape{format.depth, groups}.bytes(format.floats - format.lossless);
}

std::vector<Summand> summands_of(const BucketFormat& format, const Payload& payload,
                                 const Payload& own) {
  if (format.compression != Compression::Sparse) return {{.body = payload}};
  std::vector<Summand> found;
  SummandHead head;
  for (std::size_t at = 0; at < size_of(payload); at += head.bytes) {
    if (found.size() == 2 || size_of(payload) - at < sizeof head) return {};
    std::memcpy(&head, &payload->bytes()[std::exchange(at, at + sizeof head)], sizeof head);
    const std::size_t blocks = block_bytes(format, head.groups);
    if (head.groups > format.depth || !(head.share >= 0 && head.share <= 1) ||
        head.bytes < blocks ||
        head.bytes >
            std::min(size_of(payload) - at, blocks + compression::max_size(format.lossless))) {
      return {};
    }
    if (head.groups == 0 && !own) return {};
    found.push_back(head.groups == 0 ? summands_of(format, own).front()
                                     : Summand{1, head.groups, slice(payload, at, head.bytes)});
    found.back().share = head.share;
  }
  return found;
}

Payload pack_summands(std::span<const Summand> summands, BufferPool& pool) {
  std::size_t size = 0;
  for (const Summand& summand : summands) size += sizeof(SummandHead) + size_of(summand.body);
  const MutablePayload payload = pool.take(size);
  std::byte* to = payload->bytes().data();
  for (const auto& [share, groups, body] : summands) {
    const SummandHead head{static_cast<std::uint32_t>(size_of(body)), share, groups};
    std::memcpy(to, &head, sizeof head);
    to = std::copy_n(bytes_in(body).data(), head.bytes, to + sizeof head);
  }
  return payload;
}

Payload pack_blocks(std::uint32_t groups, std::span<const std::byte> blocks,
                    std::span<const float> lossless, BufferPool& pool) {
  std::vector<std::byte> body(blocks.begin(), blocks.end());
  compression::compress(lossless, body);
  return pack_summands({{{1, groups, std::make_shared<Buffer>(body)}}}, pool);
}

Payload pack(const BucketFormat& format, std::span<const float> values, BufferPool& pool,
             std::uint32_t groups, float limit) {
  if (format.compression != Compression::Sparse) {
    Payload payload = pool.take(dense_bytes(format));
    processing::gather(processing::serial_processor(), view_of(values, format.begin),
                       dense_parts(format, payload));
    return payload;
  }
  std::vector<std::byte> bytes(block_bytes(format, groups));
  sparse::compress({format.depth, groups}, values.subspan(format.lossless), limit, bytes.data());
  return pack_blocks(groups, bytes, values.first(format.lossless), pool);
}

bool fits(const BucketFormat& format, const Payload& payload) {
  if (format.compression == Compression::Sparse) return !summands_of(format, payload).empty();
  return payload && size_of(payload) == dense_bytes(format);
}

void add_unpacked(const BucketFormat& format, const Payload& payload, float factor,
                  std::span<float> sums) {
  for (const auto& [share, groups, body] : summands_of(format, payload)) {
    const std::span<const std::byte> bytes = bytes_in(body);
    sparse::add_decompressed({format.depth, groups}, bytes.data(), factor * share,
                             sums.subspan(format.lossless));
    compression::add_decompressed(bytes.subspan(block_bytes(format, groups)), factor * share,
                                  sums.first(format.lossless));
  }
}

sparse::Magnitude magnitude_of(const BucketFormat& format, const Payload& payload) {
  if (format.compression == Compression::Float32) {
    const std::span<const float> values = floats(payload).subspan(format.lossless);
    return {sum_of_squares(values), compression::max_norm(values)};
  }
  sparse::Magnitude sum;
  for (const auto& [share, groups, body] : summands_of(format, payload)) {
    if (groups == 0) continue;
    const auto [squares, largest] =
        sparse::measure({format.depth, groups}, bytes_in(body).first(block_bytes(format, groups)));
    sum = {sum.squares + squares, sum.largest + largest};
  }
  return sum;
}

std::uint64_t ErrorFeedback::id_of(const protocol::ExchangeId& exchange, std::uint32_t attempt) {
  return (exchange.round << 16U) + (exchange.index << 8U) + attempt;
}

void ErrorFeedback::begin(std::uint64_t id, std::uint64_t committed) {
  if (id == id_) return;
  last_ = std::exchange(next_, {});
  if (std::exchange(id_, id) != committed) last_.clear();
  floats_ = 0;
}

Payload ErrorFeedback::pack(const BucketFormat& format, std::span<float> values, BufferPool& pool,
                            std::uint32_t groups, float limit) {
  const std::span<float> lossy = values.subspan(format.lossless);
  if (const auto last = last_.extract(format)) {
    for (std::size_t i = 0; i < lossy.size(); ++i)
      lossy[i] += kernels::from_bfloat16(last.mapped()[i]);
  }
  Payload payload = lockstep::pack(format, values, pool, groups, limit);
  add_unpacked(format, payload, -1, values);
  std::vector<kernels::Half> errors(lossy.size());
  const std::array part{TensorView{errors.data(), kernels::Element::BFloat16, 0, errors.size()}};
  const double squares =
      processing::gather(processing::serial_processor(), view_of(lossy, 0), part).front().squares;
  if (squares < kMaxErrorSquares && (floats_ += lossy.size()) <= kMaxErrorFloats &&
      next_.size() < kMaxErrors) {
    next_[format] = std::move(errors);
  }
  return payload;
}

}  // namespace paceline::lockstep
