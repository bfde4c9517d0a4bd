#include "paceline/launch/job_scheduler.h"

#include <algorithm>
#include <array>
#include <cstdlib>

#include "paceline/base/text.h"
#include "paceline/launch/environment.h"
#include "paceline/launch/python.h"
#include "paceline/os/process.h"

namespace paceline::launch {
namespace {

// A job scheduler sets these environment variables. `job` tells its jobs apart. `mark` is set if
// the scheduler itself has started this process.
struct Variables {
  const char* name;
  const char* mark;
  const char* rank;
  const char* size;
  const char* local;
  const char* locals;
  std::array<const char*, 3> job;
};
// One scheduler may start another, and the inner one counts.
constexpr std::array<Variables, 3> kSchedulers{
    {{"torchrun",
      "TORCHELASTIC_RUN_ID",
      "RANK",
      "WORLD_SIZE",
      "LOCAL_RANK",
      "LOCAL_WORLD_SIZE",
      {"MASTER_ADDR", "MASTER_PORT", ""}},
     {"Open MPI",
      "OMPI_COMM_WORLD_SIZE",
      "OMPI_COMM_WORLD_RANK",
      "OMPI_COMM_WORLD_SIZE",
      "OMPI_COMM_WORLD_LOCAL_RANK",
      "OMPI_COMM_WORLD_LOCAL_SIZE",
      {"PMIX_NAMESPACE", "", ""}},
     {"Slurm",
      "SLURM_STEP_NUM_TASKS",
      "SLURM_PROCID",
      "SLURM_STEP_NUM_TASKS",
      "SLURM_LOCALID",
      "SLURM_STEP_TASKS_PER_NODE",
      {"SLURM_JOB_ID", "SLURM_STEP_ID", "SLURM_RESTART_COUNT"}}}};

// A framework that sees these variables starts its own distributed training.
constexpr std::array kNamesOfLaunchers{"TORCHELASTIC_RUN_ID",
                                       "TORCHELASTIC_RESTART_COUNT",
                                       "TORCHELASTIC_MAX_RESTARTS",
                                       "TORCHELASTIC_USE_AGENT_STORE",
                                       "TORCHELASTIC_ERROR_FILE",
                                       "OMPI_COMM_WORLD_RANK",
                                       "OMPI_COMM_WORLD_SIZE",
                                       "OMPI_COMM_WORLD_LOCAL_RANK",
                                       "OMPI_COMM_WORLD_LOCAL_SIZE",
                                       "OMPI_COMM_WORLD_NODE_RANK",
                                       "PMI_RANK",
                                       "PMI_SIZE",
                                       "PMI_FD",
                                       "PMI_PORT",
                                       "SLURM_PROCID",
                                       "SLURM_NTASKS",
                                       "SLURM_STEP_NUM_TASKS"};
// Without torchrun, these variables belong to the user.
constexpr std::array kPlainNamesOfTorchrun{
    "RANK",       "WORLD_SIZE",       "LOCAL_RANK", "LOCAL_WORLD_SIZE",
    "GROUP_RANK", "GROUP_WORLD_SIZE", "ROLE_RANK",  "ROLE_WORLD_SIZE",
    "ROLE_NAME",  "MASTER_ADDR",      "MASTER_PORT"};

// Launchers such as Kubeflow emulate torchrun, and set only its plain names.
bool has_ranks_of_torchrun() {
  if (!variable("TORCHELASTIC_RUN_ID").empty()) return true;
  const auto size = parse_uint(variable("WORLD_SIZE"));
  return size && *size > 1 && !variable("RANK").empty();
}

// Returns the number that a value begins with.
std::uint32_t number_in(std::string_view value, std::uint32_t otherwise) {
  const auto number = parse_uint(value.substr(0, value.find_first_not_of("0123456789")));
  return number && *number < (1U << 16U) ? static_cast<std::uint32_t>(*number) : otherwise;
}

// Slurm lists all machines: "2(x3),1" means 2 processes on each of 3 machines, and 1 on the fourth.
std::uint32_t processes_here(const std::string& list) {
  std::uint32_t node = number_in(variable("SLURM_NODEID"), 0);
  for (const std::string_view entry : split(list, ',')) {
    const auto parts = split(entry, 'x');
    const std::uint32_t nodes = parts.size() == 2 ? number_in(parts[1], 1) : 1;
    if (node < nodes) return number_in(entry, 1);
    node -= nodes;
  }
  return number_in(list, 1);  // The other schedulers give one number.
}

// Under `srun --pty bash`, only the first task has a terminal, and the other shells have exited.
// The variable alone does not tell, because a step that starts from such a shell inherits it.
bool is_typed_in_a_step() {
  return !variable("SLURM_PTY_PORT").empty() && variable("SLURM_PROCID") == "0" &&
         os::may_be_interactive_shell(variable("SLURM_TASK_PID"));
}

Result<JobScheduler> look_for(const Variables& its) {
  const std::string rank = variable(its.rank);
  const std::string size = variable(its.size);
  const bool is_slurm = std::string_view(its.name) == "Slurm";
  const bool is_here = !variable(its.mark).empty() && !(is_slurm && is_typed_in_a_step());
  const auto number = parse_uint(rank);
  const auto count = parse_uint(size);
  // A shell inside a Slurm job has a rank too, and is not a step of it. A RANK without a size is
  // the user's own variable.
  if (!is_here && (is_slurm || size.empty())) return JobScheduler{};
  const std::string they_say = cat(its.rank, "=", rank, " and ", its.size, "=", size);
  if (!number || !count || *number >= *count || *count > (1U << 16U)) {
    return invalid(cat(its.name, "'s variables contradict each other: ", they_say),
                   "unset both to train on this machine alone", its.rank);
  }
  if (!is_here && *count > 1) {
    return invalid(cat(they_say, ", but torchrun has not started this process"),
                   "start the others with `paceline join`, and unset both here", its.rank);
  }
  JobScheduler scheduler{.name = its.name,
                         .rank = static_cast<std::uint32_t>(*number),
                         .size = static_cast<std::uint32_t>(*count),
                         .local = number_in(variable(its.local), 0),
                         .locals = processes_here(variable(its.locals))};
  for (const char* const part : its.job) {
    if (const std::string value = variable(part); !value.empty()) {
      scheduler.job += cat(scheduler.job.empty() ? "" : "-", value);
    }
  }
  return scheduler;
}

// Divides the visible GPUs among the processes of this machine that see the same ones. Slurm may
// have bound each task to a part of the step's GPUs, as with --gpus-per-task. If Slurm does not
// count the step's GPUs, a task's CUDA_VISIBLE_DEVICES counts as its own.
void take_own_gpus(const JobScheduler& scheduler) {
  const bool is_slurm = scheduler.name == "Slurm";
  const std::uint32_t of_step = is_slurm ? number_in(variable("SLURM_GPUS_ON_NODE"), 0) : 0;
  if (is_slurm && of_step == 0 && !os::visible_gpus().empty()) return;
  list_gpus();
  const auto visible = static_cast<std::uint32_t>(os::visible_gpus().size());
  const std::uint32_t sharers =
      visible < of_step ? std::max(1U, scheduler.locals * visible / of_step) : scheduler.locals;
  const std::string gpus = os::gpus_of(scheduler.local % sharers, sharers);
  if (!gpus.empty()) setenv("CUDA_VISIBLE_DEVICES", gpus.c_str(), 1);
}

}  // namespace

Result<JobScheduler> find_job_scheduler() {
  for (const Variables& its : kSchedulers) {
    auto scheduler = look_for(its);
    if (!scheduler || !scheduler->name.empty()) return scheduler;
  }
  // The mpirun of MPICH or Intel sets no variable that tells its jobs apart.
  if (const auto size = parse_uint(variable("PMI_SIZE")); size && *size > 1) {
    return invalid(cat("an mpirun that is not Open MPI's has started ", *size, " processes"),
                   "use Open MPI's, or unset PMI_SIZE and start the others with `paceline join`",
                   "PMI_SIZE");
  }
  return JobScheduler{};
}

std::string job_of_scheduler() {
  if (const std::string array = variable("SLURM_ARRAY_JOB_ID"); !array.empty())
    return cat("slurm-", array, "_", variable("SLURM_ARRAY_TASK_ID"));
  if (const std::string job = variable("SLURM_JOB_ID"); !job.empty()) return "slurm-" + job;
  const std::string id = variable("TORCHELASTIC_RUN_ID");
  return id.empty() || id == "none" ? "" : "torchrun-" + id;  // "none" is torchrun's default.
}

void hide_job_scheduler(const JobScheduler& scheduler) {
  if (scheduler.locals > 1) take_own_gpus(scheduler);
  if (has_ranks_of_torchrun()) std::ranges::for_each(kPlainNamesOfTorchrun, unsetenv);
  if (scheduler.size > 1) {  // A wrapper may have copied the scheduler's ranks into these.
    unsetenv("LOCAL_RANK");
    unsetenv("LOCAL_WORLD_SIZE");
  }
  std::ranges::for_each(kNamesOfLaunchers, unsetenv);
}

std::uint32_t workers_of_process(const JobScheduler& scheduler) {
  if (scheduler.name != "Slurm") return 1;
  return std::max(1U, static_cast<std::uint32_t>(os::visible_gpus().size()));
}

}  // namespace paceline::launch
