#pragma once

#include <string>

#include "paceline/cli/commands.h"
#include "paceline/report/summary.h"
#include "paceline/runtime/launcher.h"
#include "paceline/store/run_folder.h"
#include "paceline/store/run_spec.h"

// `train` and `run` share these steps before and after a run.
namespace paceline::cli {

struct Prepared {
  store::RunSpec config;
  store::RunFolder folder;
};

// Makes the run's folder, with the spec and with the checkpoint that the run goes on from. The
// paths that workers open become absolute, so that a worker may change its working directory.
Result<Prepared> prepare(store::RunSpec config);

report::Json summary_of(const Prepared& run, const runtime::LaunchResult& result);
// Writes the summary and the report into the folder that has the model, and returns that folder. If
// `report` names a file, the report goes there too.
Result<store::RunFolder> write_results(const Prepared& run, const runtime::LaunchResult& result,
                                       const report::Json& summary, const std::string& report = {});
// Returns the last line that a run prints.
std::string where_the_model_is(const runtime::LaunchResult& result);

}  // namespace paceline::cli
