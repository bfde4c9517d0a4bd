#include "paceline/core/batch_split.h"

#include <algorithm>

#include <nlohmann/json.hpp>

#include "paceline/base/json.h"
#include "paceline/base/text.h"

namespace paceline::core {

BatchSplit BatchSplit::of(const std::string& start) {
  constexpr std::uint64_t kMaxPositions = 1U << 24U;
  const auto said = parse_json_or_null(start, kPeerJson);
  const auto read = [&](const char* key, std::uint64_t max_value) -> std::uint64_t {
    const auto found = said.find(key);
    if (found == said.end() || !found->is_number_unsigned()) return 1;
    return std::clamp<std::uint64_t>(found->get<std::uint64_t>(), 1, max_value);
  };
  const std::uint64_t positions = read("batch_positions", kMaxPositions);
  const bool may_count = said.contains("may_count") && said["may_count"] == true;
  return {positions, read("least_part", positions), may_count};
}

std::uint64_t BatchSplit::parts(std::uint64_t workers) const {
  return std::clamp<std::uint64_t>(workers, 1, positions / min_part);
}

std::uint64_t BatchSplit::part_size(std::uint64_t begin, std::uint64_t free,
                                    std::uint64_t workers) const {
  const std::uint64_t first = begin % positions;
  const std::uint64_t room = std::min(free, positions - first);
  const std::uint64_t count = parts(workers);
  const std::uint64_t boundary = ((first + min_part) * count + positions - 1) / positions;
  const std::uint64_t size = boundary * positions / count - first;
  return size + min_part > room ? room : size;
}

std::uint64_t BatchSplit::partition_size(std::uint64_t partitions) const {
  std::uint64_t size = std::max(min_part, (positions + partitions - 1) / partitions);
  while (positions % size != 0 && positions % size < min_part) ++size;
  return size;
}

Status BatchSplit::fits(const BatchSplit& run) const {
  if (positions == run.positions) return {};
  const auto text = [](const BatchSplit& split) {
    return split.is_split() ? cat("divides batches of ", split.positions, " samples")
                            : "trains whole batches";
  };
  return invalid(cat("the script ", text(*this), ", and the run ", text(run)),
                 "use the batch size and the --split-batches with which the run began");
}

}  // namespace paceline::core
