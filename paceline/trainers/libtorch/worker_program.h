#pragma once

#include <functional>
#include <memory>

#include "paceline/base/result.h"
#include "paceline/runtime/role_process.h"

namespace paceline::train {

// To be called first in the main() of a program that trains. LibTorch asks for the same large
// blocks in each step, and fresh pages are slow: so malloc keeps what is given back.
void prepare_process();

struct WorkerProgram {
  std::function<Result<runtime::WorkerParts>(const store::RunSpec&)> make_worker;
  std::function<Result<std::unique_ptr<core::Evaluation>>(const store::RunSpec&)> make_evaluation;
};

// The main function of a program that `paceline train` starts as worker or evaluator, whatever it
// computes gradients with: reads the command line, runs the role, returns the exit code.
int run_worker_program(int argc, char** argv, const WorkerProgram& program);

}  // namespace paceline::train
