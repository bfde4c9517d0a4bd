#include "paceline/os/control_groups.h"

#include <algorithm>
#include <fstream>

#include "paceline/base/text.h"

namespace paceline::os {

std::vector<std::string> control_groups(const std::string& root, std::string_view controller) {
  std::vector<std::string> folders;
  std::ifstream groups(root + "/proc/self/cgroup");
  // A line is "4:cpu,cpuacct:/a/b" in version 1, and "0::/a/b" in version 2.
  for (std::string line; std::getline(groups, line);) {
    const std::size_t path = line.find(":/");
    const std::size_t first = line.find(':');
    if (path == std::string::npos || path == first) continue;
    const std::string names = line.substr(first + 1, path - first - 1);
    if (!names.empty() && std::ranges::count(split(names, ','), controller) == 0) continue;
    const std::string mount = cat(root, "/sys/fs/cgroup/", names.empty() ? "" : controller);
    std::string group = line.substr(path + 1);
    folders.push_back(mount + group);
    while (!group.empty()) {
      group.resize(group.rfind('/'));
      folders.push_back(mount + group);
    }
  }
  return folders;
}

std::optional<std::uint64_t> number_in(const std::string& path, std::string_view name) {
  std::ifstream file(path);
  std::string word;
  while (word != name && file >> word) {
  }
  if (!(file >> word)) return std::nullopt;
  const auto number = parse_uint(word);
  return number ? std::optional<std::uint64_t>(*number) : std::nullopt;
}

}  // namespace paceline::os
