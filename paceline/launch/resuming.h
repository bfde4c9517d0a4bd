#pragma once

#include <cstdint>
#include <set>
#include <string>

#include "paceline/core/run_stats.h"
#include "paceline/launch/arguments.h"
#include "paceline/launch/job_scheduler.h"
#include "paceline/runtime/control.h"
#include "paceline/store/run_folder.h"

// A run resumes from a checkpoint of its first machine. If the machines share no disk, another one
// may have a newer checkpoint. These functions let that machine begin the run, or name it.
namespace paceline::launch {

struct Election {
  std::uint32_t rank = 0;               // New rank of this process.
  std::string resume;                   // New value of --resume.
  std::set<std::string> machines = {};  // Names of the machines that have compared checkpoints.
};
// Under torchrun, the process with the newest checkpoint swaps its rank with the first one. Nothing
// changes if the processes cannot compare, or if an option has fixed the first machine.
Election elect_first_process(const RunArgs& args, const JobScheduler& scheduler);

// Returns the folder's map.json, or null.
monitoring::Json read_last_map(const store::RunFolder& folder);
// Names the machines that may have trained on after `run`'s last checkpoint, except for `compared`.
void warn_of_other_checkpoints(const store::RunFolder& run, const std::set<std::string>& compared);

// Returns " --accept-difference counter" if the script would refuse a resume without it, or else
// nothing. python/paceline/_step/resume.py has that refusal.
std::string option_for_resume(const store::RunSpec& config, const core::RunStats& stats);

// A machine looks below `dir` before it joins the run with this name and this RunSpec as TOML.
runtime::OwnCheckpoints find_own_checkpoints(const std::string& dir, const std::string& run,
                                             const std::string& config);

}  // namespace paceline::launch
