#pragma once

#include <cstdint>
#include <filesystem>
#include <functional>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/store/run_spec.h"
#include "paceline/trainers/prepared/manifest.h"

namespace paceline::trainers {

// Gets what is being done, and the share of it that is done, from 0 to 1. The calls are frequent.
using OnProgress = std::function<void(std::string_view activity, double share)>;

struct PreparedData {
  std::filesystem::path folder;
  Manifest manifest;
  std::vector<std::uint32_t> held = {};  // The partitions in the folder, ascending. At least one.
  bool has_validation = false;           // Whether the folder has the validation files.

  bool holds_all() const { return held.size() == manifest.partitions.size(); }
};

// Reads the manifest, and looks which parts the folder has. It reads no samples.
Result<PreparedData> find_parts(const std::filesystem::path& folder);

// Returns the prepared data set for the spec's section [data], whose name is "table" or "images".
// run.seed decides the validation split.
//
// If data.path is a prepared data set, this only verifies its files. If the folder has all of
// several partitions, it leaves those to the workers.
//
// Otherwise the result has one partition, and lies in
// RUN.DIR/prepared, in a folder that is named after the input's files and the options. If that
// folder is missing or damaged, this converts the input. The folder gets its name last, so an
// interrupted conversion leaves nothing that looks whole. Processes that share the disk wait for
// each other, up to cluster.join_timeout.
Result<PreparedData> prepare(const store::RunSpec& spec, const OnProgress& on_progress);

// Returns what the keys say about the format of CSV files.
Result<CsvFormat> format_of_options(const store::RunSpec::Data& data);

// Returns "table" or "images" for the user's files, by their form. `wants_images` settles the case
// of a float array with three dimensions.
std::string kind_of_files(const std::string& path, bool wants_images);

}  // namespace paceline::trainers
