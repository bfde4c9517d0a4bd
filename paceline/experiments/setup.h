#pragma once

#include <string>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/experiments/commands.h"
#include "paceline/experiments/compare.h"
#include "paceline/experiments/training.h"

// This code turns the command line of `sim` into an experiment.
namespace paceline::experiments {

// paceline-experiments has no LibTorch. For a model that needs it, it hands over to
// paceline-experiments-torch.
struct Program {
  std::vector<std::string> words;  // The command line, which the handover repeats.
  // Computes gradients with LibTorch. Empty in paceline-experiments.
  MakeSources make_torch;
};

// Parses the command line, runs the command and returns the exit code.
int run_program(int argc, char** argv, Program program);

// Makes the experiment without its candidates. For a model that needs LibTorch, this process
// becomes paceline-experiments-torch.
Result<Experiment> make_experiment(const SimArgs& args, const Program& program);

std::vector<std::string> cluster_names();

}  // namespace paceline::experiments
