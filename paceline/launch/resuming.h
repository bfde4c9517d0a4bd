#pragma once

#include <string>

#include "paceline/core/run_stats.h"
#include "paceline/runtime/client/control.h"
#include "paceline/store/run_folder.h"

// A run resumes from a checkpoint of its first machine. If the machines share no disk, another one
// may have a newer checkpoint. These functions name that machine.
namespace paceline::launch {

// Returns the folder's map.json, or null.
monitoring::Json read_last_map(const store::RunFolder& folder);
// Names the machines that may have trained on after `run`'s last checkpoint.
void warn_of_other_checkpoints(const store::RunFolder& run);

// Returns " --accept-difference counter" if the script would refuse a resume without it, or else
// nothing. python/paceline/_step/resume.py has that refusal.
std::string option_for_resume(const store::RunSpec& config, const core::RunStats& stats);

// A machine looks below `dir` before it joins the run with this name and this RunSpec as TOML.
runtime::OwnCheckpoints find_own_checkpoints(const std::string& dir, const std::string& run,
                                             const std::string& config);

}  // namespace paceline::launch
