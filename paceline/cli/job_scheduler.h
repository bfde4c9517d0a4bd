#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/net/gate.h"

// An engine (Slurm, Open MPI, torchrun) starts `paceline run` several times. The first process
// starts the run, and the other processes join it.
namespace paceline::cli {

struct JobScheduler {
  std::string name;  // "Slurm", "Open MPI", "torchrun"
  std::string job;   // the same for all its processes, and for no others
  std::uint32_t rank = 0;
  std::uint32_t size = 1;
  std::uint32_t local = 0;   // among those on this machine
  std::uint32_t locals = 1;  // how many they are
};

// The engine that has started this process, read from the environment. None: a person has started
// it. InvalidArgument: the variables contradict each other. Training alone would hide that.
Result<std::optional<JobScheduler>> find_job_scheduler();

// The first process tells the others how to join the run. With torchrun it uses torchrun's store.
// With the other engines it writes a file into `folder`, which all machines must share.
Status publish(const JobScheduler& scheduler, const std::string& folder, const std::string& python,
               const std::vector<net::GateKey>& keys);
// Waits for what publish() tells. All keys lead to the same run, at different addresses of its
// host.
Result<std::vector<net::GateKey>> await_run(const JobScheduler& scheduler,
                                            const std::string& folder, const std::string& python);
void withdraw(const JobScheduler& scheduler, const std::string& folder);

// Removes the engine's variables, so that the script does not start its own distributed training,
// and gives each process of a host a GPU of its own.
void hide_job_scheduler(const JobScheduler& scheduler);

}  // namespace paceline::cli
