#pragma once

#include <cstdint>
#include <string>

#include "paceline/base/result.h"

// A job scheduler (Slurm, Open MPI, torchrun) starts `paceline run` or `train` several times. The
// first process starts the run, and the other processes join it.
namespace paceline::launch {

struct JobScheduler {
  std::string name;  // "Slurm", "Open MPI", "torchrun", or empty without a scheduler.
  std::string job;   // Id that all processes of one job share.
  std::uint32_t rank = 0;
  std::uint32_t size = 1;
  std::uint32_t local = 0;   // The rank on this machine.
  std::uint32_t locals = 1;  // Number of processes on this machine.

  bool has_one_machine() const { return size == locals; }
};

// Returns the job scheduler that has started this process, if the environment names one. Variables
// that contradict each other give Code::InvalidArgument, because training alone would hide the
// mistake.
Result<JobScheduler> find_job_scheduler();

// Returns a name that stays the same when the scheduler starts this job again, or an empty text.
std::string job_of_scheduler();

// Removes the scheduler's variables, so that the script does not start its own distributed
// training. It also gives each process of a host its own GPUs.
void hide_job_scheduler(const JobScheduler& scheduler);

// Returns the default number of workers of a process that shares its machine, once it has its own
// GPUs. Slurm has reserved those, so each gets a worker. Other schedulers start one for each
// worker.
std::uint32_t workers_of_process(const JobScheduler& scheduler);

}  // namespace paceline::launch
