#pragma once

#include <string>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/lab/commands.h"
#include "paceline/lab/compare.h"
#include "paceline/lab/training.h"
#include "paceline/store/run_spec.h"

// This code turns the command line of `sim` into an experiment.
namespace paceline::lab {

// paceline-lab has no LibTorch. For a model that needs it, it hands over to paceline-lab-torch.
struct Laboratory {
  std::vector<std::string> words;  // The command line, which the handover repeats.
  // Computes gradients with LibTorch. Empty in paceline-lab.
  MakeSources make_torch;
};

// Parses the command line, runs the command and returns the exit code.
int run_laboratory(int argc, char** argv, Laboratory laboratory);

// Makes the experiment without its candidates. For a model that needs LibTorch, this process
// becomes paceline-lab-torch.
Result<Experiment> make_experiment(const SimArgs& args, const Laboratory& laboratory);

std::vector<std::string> cluster_names();

}  // namespace paceline::lab
