#include "paceline/launch/slurm_batch.h"

#include <chrono>
#include <cstdlib>
#include <string>

#include "paceline/base/text.h"
#include "paceline/launch/console/terminal.h"
#include "paceline/launch/environment.h"
#include "paceline/os/probe.h"

namespace paceline::launch {
namespace {

// A requeue sends SIGTERM to all processes of the job. Slurm's commands have their own timeouts.
bool run_slurm_command(const std::string& command) {
  return std::system(cat("trap '' TERM; ", command).c_str()) == 0;
}

// The plain ID of an array's last task also names the whole array.
std::string slurm_job_id() {
  const auto number = [](const char* name) { return parse_uint(variable(name)).value_or(0); };
  if (number("SLURM_ARRAY_JOB_ID") == 0) return cat(number("SLURM_JOB_ID"));
  return cat(number("SLURM_ARRAY_JOB_ID"), "_", number("SLURM_ARRAY_TASK_ID"));
}

}  // namespace

// srun logs an error for an empty connection, so this tries an unused port first. A firewall may
// hide that port, but not the port of srun.
bool has_lost_batch_host() {
  using namespace std::chrono_literals;
  const std::string ip = variable("SLURM_SRUN_COMM_HOST");
  return variable("ENVIRONMENT") == "BATCH" && os::is_silent(ip, "1", 2s) &&
         os::is_silent(ip, variable("SLURM_SRUN_COMM_PORT"), 20s);
}

void requeue_batch_job() {
  notify(
      "the training has finished, but the node of the batch script is lost. Requeueing the job, "
      "so that the script runs to its end");
  if (!run_slurm_command(cat("scontrol requeue ", slurm_job_id()))) cancel_batch_job();
}

// Somebody may have requeued the job meanwhile. It is then no longer running, and must stay.
// Another host may have cancelled it already. scancel prints any other error itself.
void cancel_batch_job() {
  notify("the run is over, and the node of the batch script is lost. Releasing the job's nodes");
  run_slurm_command(cat("scancel --quiet --state=RUNNING ", slurm_job_id()));
}

}  // namespace paceline::launch
