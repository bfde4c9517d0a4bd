#include "paceline/parameter_server/sample_stream.h"

#include <algorithm>

namespace paceline::parameter_server {

std::uint64_t end_of(const protocol::SampleStream& stream) {
  std::uint64_t end = stream.first;
  for (const protocol::Range& range : stream.ranges) end += range.count;
  return end;
}

protocol::Range batch_at(const protocol::SampleStream& stream, std::uint64_t index,
                         std::uint64_t size) {
  if (index < stream.first) return {};
  std::uint64_t skip = index - stream.first;
  for (const protocol::Range& range : stream.ranges) {
    if (skip < range.count) return {range.begin + skip, std::min(size, range.count - skip)};
    skip -= range.count;
  }
  return {};
}

void drop_before(protocol::SampleStream& stream, std::uint64_t index) {
  if (index <= stream.first) return;
  std::uint64_t skip = index - stream.first;
  stream.first = index;
  auto kept = stream.ranges.begin();
  for (; kept != stream.ranges.end() && kept->count <= skip; ++kept) skip -= kept->count;
  if (kept != stream.ranges.end()) *kept = {kept->begin + skip, kept->count - skip};
  stream.ranges.erase(stream.ranges.begin(), kept);
}

void append(protocol::SampleStream& stream, const protocol::SampleStream& more) {
  std::uint64_t known = end_of(stream);
  if (more.first > known) drop_before(stream, known = more.first);
  std::uint64_t index = more.first;
  for (const protocol::Range& range : more.ranges) {
    const std::uint64_t skip = std::min(range.count, known - std::min(known, index));
    if (skip < range.count) stream.ranges.push_back({range.begin + skip, range.count - skip});
    index += range.count;
  }
}

}  // namespace paceline::parameter_server
