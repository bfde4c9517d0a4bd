#pragma once

#include <filesystem>
#include <map>
#include <string>
#include <vector>

#include "paceline/store/run_folder.h"

namespace paceline::cli {

// On a shared disk each host has a folder, and the last leader writes the summary into its own.
class ResultFolders {
 public:
  explicit ResultFolders(const std::filesystem::path& dir);

  // Returns the folder whose summary has the most batches, or `run` if none has a summary. A former
  // leader may have a summary too.
  store::RunFolder of(const store::RunFolder& run) const;

 private:
  std::map<std::string, std::vector<store::RunFolder>> by_run_;
};

}  // namespace paceline::cli
