#pragma once

#include <functional>
#include <memory>

#include "paceline/base/result.h"
#include "paceline/runtime/child/role_process.h"

namespace paceline::runtime {

struct WorkerProgram {
  std::function<Result<WorkerParts>(const store::RunSpec&)> make_worker;
  std::function<Result<std::unique_ptr<core::Evaluation>>(const store::RunSpec&)> make_evaluation;
};

// Adds the sizes of the partitions to `inputs`, which a resume compares. Other sizes give another
// order of the samples. Prepared data needs no such text, because its `inputs` have a checksum.
WorkerParts with_sizes_in_inputs(WorkerParts parts);

// The main function of a worker or evaluator that `paceline train` starts. It reads the command
// line, runs the role and returns the exit code.
int run_worker_program(int argc, char** argv, const WorkerProgram& program);

}  // namespace paceline::runtime
