#pragma once

#include <string>

#include "paceline/cli/commands.h"
#include "paceline/report/summary.h"
#include "paceline/runtime/launcher.h"
#include "paceline/store/run_folder.h"
#include "paceline/store/run_spec.h"

// What `train` and `run` have in common: a run that can begin, and what is left of it.
namespace paceline::cli {

struct Prepared {
  store::RunSpec config;
  store::RunFolder folder;
};

// Makes the run's folder, with the spec and with the checkpoint that the run goes on from. The
// paths that workers open become absolute, so that a worker may change its working directory.
Result<Prepared> prepare(store::RunSpec config);

report::Json summary_of(const Prepared& run, const runtime::LaunchResult& result);
// The summary and the page. That a run has trained does not depend on them. report: another place
// for the page; empty: none.
Status write_results(const Prepared& run, const report::Json& summary, const std::string& report);
// The last line of the screen.
std::string where_the_model_is(const Prepared& run, const store::SavedFiles& kept);

}  // namespace paceline::cli
