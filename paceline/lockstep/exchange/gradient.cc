#include "paceline/lockstep/exchange/gradient.h"

#include <algorithm>
#include <array>

#include "paceline/base/finite.h"

namespace paceline::lockstep {
namespace {

// Returns the last entry that begins at or before `offset`, or else the first one.
auto entry_at(const auto& entries, std::size_t offset) {
  const auto next = entries.upper_bound(offset);
  return next == entries.begin() ? next : std::prev(next);
}

// Returns the part of a tensor between these offsets of the vector. It must have such a part.
TensorView clip(const TensorView& tensor, std::size_t begin, std::size_t end) {
  begin = std::max(begin, tensor.offset);
  std::size_t width = 0;
  kernels::visit_format(tensor.element,
                        [&]<typename Format>(Format) { width = sizeof(typename Format::Stored); });
  return {static_cast<std::byte*>(tensor.values) + (begin - tensor.offset) * width, tensor.element,
          begin, std::min(end, tensor.offset + tensor.count) - begin};
}

// processing::scatter() only reads its vector.
std::span<float> as_source(const Payload& payload) {
  const std::span<const float> values = floats(payload);
  return {const_cast<float*>(values.data()), values.size()};
}

}  // namespace

void Gradient::load(std::span<const TensorView> tensors, float factor, std::size_t first_lent) {
  std::vector<TensorView> copied;
  auto next = lent_.end();
  for (const TensorView& tensor : tensors) {
    if (tensor.values == nullptr || tensor.offset < first_lent) {
      copied.push_back(tensor);
      continue;
    }
    next = std::next(lent_.insert_or_assign(next, tensor.offset, tensor));
    lent_factor_ = factor;
  }
  processing::gather(*processor_, copied, {&vector_, 1}, factor);
}

Gradient::Runs Gradient::runs_of(const BucketFormat& format) const {
  Runs runs;
  const std::size_t end = format.begin + format.floats;
  std::size_t done = format.begin;
  const auto fill_gap = [&](std::size_t stop) {
    if (done < stop) runs.in_vector.push_back({&vector_[done], {}, done, stop - done});
    done = std::max(done, stop);
  };
  fill_gap(format.begin + format.lossless);
  for (auto loan = entry_at(lent_, done); loan != lent_.end() && loan->first < end; ++loan) {
    if (loan->first + loan->second.count <= done) continue;
    fill_gap(loan->first);
    done += runs.lent.emplace_back(clip(loan->second, done, end)).count;
  }
  fill_gap(end);
  return runs;
}

Gradient::Packed Gradient::pack(const BucketFormat& format, BufferPool& pool) const {
  if (format.compression == Compression::Float32) {
    const MutablePayload bucket = pool.take(format.floats * sizeof(float));
    const std::array flat{vector_.first(format.begin), floats(bucket)};
    const auto [lent, in_vector] = runs_of(format);
    double squares = 0;
    for (const auto& digest : processing::gather(*processor_, lent, flat, lent_factor_))
      squares += digest.squares;
    const auto digests = processing::gather(*processor_, in_vector, flat);
    for (std::size_t run = format.lossless > 0 ? 1 : 0; run < digests.size(); ++run)
      squares += digests[run].squares;
    return {bucket, squares};
  }
  const std::size_t end = format.begin + format.floats;
  std::vector<Precision> blocks;
  for (std::size_t at = format.begin + format.lossless; at < end; at += compression::kBlock) {
    const auto type = entry_at(types_, std::min(at + compression::kBlock, end) - 1);
    blocks.push_back(type != types_.end() && type->first <= at ? type->second : Precision::Float32);
  }
  const std::span<const float> values = vector_.subspan(format.begin, format.floats);
  const double squares = sum_of_squares(values.subspan(format.lossless));
  return {pack_narrow(format, values, blocks, pool), squares};
}

void Gradient::take_mean(const BucketFormat& format, const Payload& mean) {
  if (format.compression != Compression::Float32)
    return unpack(format, mean, vector_.subspan(format.begin, format.floats));
  const Runs runs = runs_of(format);
  if (!runs.lent.empty()) means_[format.begin] = mean;
  processing::scatter(*processor_, runs.in_vector,
                      std::array{vector_.first(format.begin), as_source(mean)});
}

// The kernel reads lent tensors from a chain of their means. The vector stands in for each gap.
void Gradient::store(std::span<const TensorView> tensors, float factor) const {
  std::vector<TensorView> lent;
  std::vector<TensorView> in_vector;
  for (const TensorView& tensor : tensors) {
    if (tensor.values != nullptr)
      (lent_.contains(tensor.offset) ? lent : in_vector).push_back(tensor);
  }
  processing::scatter(*processor_, in_vector, {&vector_, 1}, factor);
  if (lent.empty()) return;
  std::vector<std::span<float>> chain;
  std::size_t done = 0;
  for (auto mean = entry_at(means_, lent.front().offset);
       mean != means_.end() && done < lent.back().offset + lent.back().count; ++mean) {
    chain.push_back(vector_.subspan(done, mean->first - done));
    done = mean->first + chain.emplace_back(as_source(mean->second)).size();
  }
  chain.push_back(vector_.subspan(done));
  processing::scatter(*processor_, lent, chain, factor);
}

}  // namespace paceline::lockstep
