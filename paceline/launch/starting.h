#pragma once

#include <functional>
#include <string>

#include "paceline/launch/arguments.h"
#include "paceline/launch/hosting.h"
#include "paceline/launch/job_scheduler.h"
#include "paceline/launch/load_config.h"
#include "paceline/launch/script_command.h"

// `train` and `run` begin a run. Under a job scheduler only the first process does so, and the
// others join it. With --resume auto, the job's folder decides.
namespace paceline::launch {

// A Workload has all that differs between a script and a C++ model.
struct Workload {
  std::string identity;  // Text that tells two trainings of one job apart.
  Script script;
  ScriptArgs joining;  // Options of this process if it joins the run.
  // Makes the spec if this process begins the run. The options name the resumed run, if any.
  std::function<Result<store::RunSpec>(const RunArgs&, Workers)> make_spec;
};
// Gets the options and the rank that this process has in its job.
using FindWorkload = std::function<Result<Workload>(const RunArgs&, const JobScheduler&)>;

Result<Hosting> plan_start(RunArgs args, const JobScheduler& scheduler,
                           const FindWorkload& find_workload, const Session& session);

// Says whether --open or --on lets other machines join.
bool invites_hosts(const OpenArgs& args);

}  // namespace paceline::launch
