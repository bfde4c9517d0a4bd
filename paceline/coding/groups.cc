#include "paceline/coding/groups.h"

#include <numeric>

namespace paceline::coding {

std::vector<std::vector<std::uint32_t>> make_groups(std::uint32_t workers, std::uint32_t load) {
  const std::uint32_t count = workers / load;
  std::vector<std::vector<std::uint32_t>> groups(count);
  std::uint32_t next = 0;
  for (std::uint32_t g = 0; g < count; ++g) {
    groups[g].resize(workers / count + (g < workers % count ? 1 : 0));
    std::iota(groups[g].begin(), groups[g].end(), next);
    next += static_cast<std::uint32_t>(groups[g].size());
  }
  return groups;
}

std::vector<std::vector<std::uint32_t>> grouped_assignment(
    const std::vector<std::vector<std::uint32_t>>& groups, std::uint32_t load) {
  std::vector<std::vector<std::uint32_t>> assignment;
  for (std::uint32_t g = 0; g < groups.size(); ++g) {
    std::vector<std::uint32_t> partitions(load);
    std::iota(partitions.begin(), partitions.end(), g * load);
    assignment.insert(assignment.end(), groups[g].size(), partitions);
  }
  return assignment;
}

std::vector<std::vector<std::uint32_t>> survivors_of_groups(
    const std::vector<std::vector<std::uint32_t>>& groups, Survivors survivors) {
  std::vector<std::vector<std::uint32_t>> found(groups.size());
  auto next = survivors.begin();
  for (std::size_t g = 0; g < groups.size(); ++g) {
    for (; next != survivors.end() && *next <= groups[g].back(); ++next) {
      found[g].push_back(*next - groups[g].front());
    }
  }
  return found;
}

}  // namespace paceline::coding
