#include "paceline/lockstep/exchange/gradient.h"

#include <algorithm>

#include "paceline/base/copy.h"
#include "paceline/base/finite.h"

namespace paceline::lockstep {
namespace {

// Returns the last entry that begins at or before `offset`, or else the first one.
auto entry_at(const auto& entries, std::size_t offset) {
  const auto next = entries.upper_bound(offset);
  return next == entries.begin() ? next : std::prev(next);
}

}  // namespace

std::vector<Gradient::Run> Gradient::runs(std::size_t begin, std::size_t end) const {
  std::vector<Run> found;
  const auto add = [&](std::size_t offset, std::span<const float> values, bool is_lent) {
    const std::size_t stop = std::min(end, offset + values.size());
    if (stop <= begin) return;
    found.push_back({begin, values.subspan(begin - offset, stop - begin), is_lent});
    begin = stop;
  };
  for (auto loan = entry_at(lent_, begin); loan != lent_.end() && begin < end; ++loan) {
    add(0, vector_.first(loan->first), false);
    add(loan->first, loan->second, true);
  }
  add(0, vector_, false);
  return found;
}

double Gradient::squares(std::size_t begin, std::size_t end) const {
  double sum = 0;
  for (const Run& run : runs(begin, end)) sum += sum_of_squares(run.values);
  return sum;
}

Payload Gradient::pack(const BucketFormat& format, BufferPool& pool) const {
  const std::size_t end = format.begin + format.floats;
  if (format.compression == Compression::Float32) {
    const MutablePayload bucket = pool.take(format.floats * sizeof(float));
    for (const Run& run : runs(format.begin, end))
      copy_to(run.values, floats(bucket).subspan(run.offset - format.begin).begin());
    return bucket;
  }
  std::vector<Precision> blocks;
  for (std::size_t at = format.begin + format.lossless; at < end; at += compression::kBlock) {
    const auto type = entry_at(types_, std::min(at + compression::kBlock, end) - 1);
    blocks.push_back(type != types_.end() && type->first <= at ? type->second : Precision::Float32);
  }
  return pack_narrow(format, vector_.subspan(format.begin, format.floats), blocks, pool);
}

void Gradient::take_mean(const BucketFormat& format, const Payload& mean) {
  if (lent_.empty()) return unpack(format, mean, vector_.subspan(format.begin, format.floats));
  means_[format.begin] = mean;
  for (const auto& [offset, own, is_lent] : runs(format.begin, format.begin + format.floats)) {
    if (!is_lent) read_mean(offset, vector_.subspan(offset, own.size()));
  }
}

void Gradient::read_mean(std::size_t offset, std::span<float> tensor) const {
  for (auto mean = entry_at(means_, offset); mean != means_.end(); ++mean) {
    const std::span<const float> values = floats(mean->second);
    const std::size_t begin = std::max(offset, mean->first);
    const std::size_t end = std::min(offset + tensor.size(), mean->first + values.size());
    if (begin >= end) return;
    copy_to(values.subspan(begin - mean->first, end - begin),
            tensor.subspan(begin - offset).begin());
  }
}

}  // namespace paceline::lockstep
