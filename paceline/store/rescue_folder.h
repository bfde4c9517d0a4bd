#pragma once

#include <filesystem>
#include <span>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/store/run_folder.h"

// If a run's folder cannot take the last model, the run saves it in a rescue folder on another
// disk, together with its configuration. A full disk has no room for a note about that folder. So
// readers search the same places as the writer.
namespace paceline::store {

// Returns the existing places for rescue folders. Those that outlive a reboot come first.
std::vector<std::filesystem::path> rescue_places();

// Makes an empty folder such as PLACE/paceline-20261130-214501-bsp-1-Xq3fZa.
Result<RunFolder> make_rescue_folder(const std::filesystem::path& place, const RunFolder& run);

// Returns the folders of a run's hosts, and then their rescue folders. A rescue folder counts only
// if this user owns it, and if it has the host's name and configuration.
std::vector<RunFolder> with_rescue_folders(std::vector<RunFolder> hosts,
                                           std::span<const std::filesystem::path> places);

}  // namespace paceline::store
