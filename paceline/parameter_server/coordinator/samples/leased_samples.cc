#include "paceline/parameter_server/coordinator/samples/leased_samples.h"

#include <algorithm>

namespace paceline::parameter_server {

std::uint64_t count_of(std::span<const Batch> batches) {
  std::uint64_t count = 0;
  for (const Batch& batch : batches) count += batch.count;
  return count;
}

LeasedSamples::LeasedSamples(const protocol::SampleStream& stream) : first_(stream.first) {
  for (const protocol::Range& range : stream.ranges) batches_.push_back({range.begin, range.count});
  size_ = count_of(batches_);
}

protocol::SampleStream LeasedSamples::stream() const {
  protocol::SampleStream stream{first_};
  for (const Batch& batch : batches_) stream.ranges.push_back({batch.begin, batch.count});
  return stream;
}

void LeasedSamples::append(const Batch& batch, std::uint64_t step_size) {
  size_ += batch.count;
  Batch* const last = batches_.empty() ? nullptr : &batches_.back();
  const bool continues = last != nullptr && !batch.failed && !last->failed &&
                         last->begin + last->count == batch.begin && last->count % step_size == 0 &&
                         last->superstep == batch.superstep;
  if (continues) {
    last->count += batch.count;
  } else {
    batches_.push_back(batch);
  }
}

std::vector<Batch> LeasedSamples::take(std::uint64_t count) {
  count = std::min(count, size_);
  first_ += count;
  size_ -= count;
  std::vector<Batch> taken;
  auto next = batches_.begin();
  while (count > 0) {
    Batch& part = taken.emplace_back(*next);
    part.count = std::min(count, next->count);
    count -= part.count;
    next->begin += part.count;
    next->count -= part.count;
    if (next->count == 0) ++next;
  }
  batches_.erase(batches_.begin(), next);
  return taken;
}

}  // namespace paceline::parameter_server
