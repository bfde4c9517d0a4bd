#pragma once

#include <cstddef>
#include <cstdint>
#include <filesystem>
#include <optional>
#include <string>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/store/run_spec.h"
#include "paceline/trainers/prepared/manifest.h"
#include "paceline/trainers/prepared/prepare.h"

namespace paceline::trainers {

// How the user's files become the parts of a prepared data set.
struct Partitioning {
  std::vector<std::string> files;  // Tables with the same columns, or folders of images.
  // Number of partitions across which the samples are shuffled. If empty, each file is a partition.
  std::optional<std::uint32_t> shuffled = 1;
  // Maximum size of the random validation set. Leave it empty if the user names validation data.
  std::optional<std::uint64_t> max_validation = {};

  std::size_t partitions() const { return shuffled ? *shuffled : files.size(); }
};

// Converts the files by the spec's section [data] and run.seed, in bounded memory. It writes a
// prepared data set into `folder`, and the manifest last.
//
// The folder must be missing or empty, or hold what an interrupted call has left. After an error it
// has none of the new files.
Result<Manifest> partition(const store::RunSpec& spec, const Partitioning& partitioning,
                           const std::filesystem::path& folder, const OnProgress& on_progress);

}  // namespace paceline::trainers
