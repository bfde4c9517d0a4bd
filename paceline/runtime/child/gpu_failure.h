#pragma once

#include "paceline/runtime/child/run_process.h"

namespace paceline::runtime {

// While it lives, an error of the live processor's GPU makes this process a lost worker or server.
class GpuFailureReporter {
 public:
  explicit GpuFailureReporter(RunProcess& process);  // The process outlives it.
  ~GpuFailureReporter();
  GpuFailureReporter(const GpuFailureReporter&) = delete;
};

// Says whether a process of this host has had such an error. Its successors then use the CPU.
bool has_gpu_failed(const Job& job);

}  // namespace paceline::runtime
