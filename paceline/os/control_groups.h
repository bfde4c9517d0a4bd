#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

// A container or a job in Slurm limits its processes through control groups (cgroups).
namespace paceline::os {

// Returns the folders of this process's groups, and of all groups above them, whose limits count
// too. They include both versions of cgroups, and some may not exist. `controller` is "cpu" or
// "memory". A test puts its own /proc and /sys below `root`.
std::vector<std::string> control_groups(const std::string& root, std::string_view controller);

// Returns the number behind the word `name`, or the file's first word if the name is empty. A group
// without a limit has "max" or -1 there, which gives nothing.
std::optional<std::uint64_t> number_in(const std::string& path, std::string_view name = {});

}  // namespace paceline::os
