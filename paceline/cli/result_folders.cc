#include "paceline/cli/result_folders.h"

#include <optional>

#include "paceline/monitoring/report/json_field.h"
#include "paceline/monitoring/report/summary.h"

namespace paceline::cli {
namespace {

std::optional<double> batches_in(const store::RunFolder& folder) {
  const auto summary = monitoring::read_summary(folder);
  if (!summary) return std::nullopt;
  return monitoring::number(*summary, "batches").value_or(0);
}

}  // namespace

ResultFolders::ResultFolders(const std::filesystem::path& dir) {
  const auto folders = store::list_host_folders(dir);
  if (!folders) return;
  for (const store::RunFolder& folder : *folders)
    by_run_[store::name_of_run(folder)].push_back(folder);
}

store::RunFolder ResultFolders::of(const store::RunFolder& run) const {
  const auto found = by_run_.find(run.name());
  if (found == by_run_.end()) return run;
  store::RunFolder best = run;
  for (const store::RunFolder& folder : found->second) {
    if (folder.path != best.path && batches_in(folder) > batches_in(best)) best = folder;
  }
  return best;
}

}  // namespace paceline::cli
