#include "paceline/lockstep/exchange/gradient.h"

#include <algorithm>

namespace paceline::lockstep {
namespace {

// Returns the last entry that begins at or before `offset`, or else the first one.
auto entry_at(const auto& entries, std::size_t offset) {
  const auto next = entries.upper_bound(offset);
  return next == entries.begin() ? next : std::prev(next);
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
    done += runs.lent.emplace_back(processing::clip(loan->second, done, end)).count;
  }
  fill_gap(end);
  return runs;
}

Gradient::Packed Gradient::pack(const BucketFormat& format, BufferPool& pool) const {
  Packed packed{pool.take(dense_bytes(format))};
  const auto parts = dense_parts(format, packed.payload);
  const auto [lent, in_vector] = runs_of(format);
  for (const auto& digest : processing::gather(*processor_, lent, parts, lent_factor_))
    packed.squares += digest.squares;
  const auto digests = processing::gather(*processor_, in_vector, parts);
  for (std::size_t run = format.lossless > 0 ? 1 : 0; run < digests.size(); ++run)
    packed.squares += digests[run].squares;
  return packed;
}

void Gradient::take_mean(const BucketFormat& format, const Payload& mean) {
  const Runs runs = runs_of(format);
  if (!runs.lent.empty()) means_[format.begin] = {format, mean};
  processing::scatter(*processor_, runs.in_vector, dense_parts(format, mean));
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
  std::vector<TensorView> chain;
  std::size_t done = 0;
  for (auto mean = entry_at(means_, lent.front().offset);
       mean != means_.end() && done < lent.back().offset + lent.back().count; ++mean) {
    const auto& [format, payload] = mean->second;
    chain.push_back({vector_.data() + done, {}, done, format.begin - done});
    for (const TensorView& part : dense_parts(format, payload)) chain.push_back(part);
    done = format.begin + format.floats;
  }
  chain.push_back({vector_.data() + done, {}, done, vector_.size() - done});
  processing::scatter(*processor_, lent, chain, factor);
}

}  // namespace paceline::lockstep
