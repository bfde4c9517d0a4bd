#pragma once

#include <cstddef>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include <nlohmann/json_fwd.hpp>

#include "paceline/base/result.h"
#include "paceline/lab/commands.h"
#include "paceline/lab/compare.h"
#include "paceline/lab/training.h"
#include "paceline/store/run_spec.h"

// `sim` and `advise` share this code, which turns a command line into an experiment.
namespace paceline::lab {

// paceline-lab has no LibTorch. For a model that needs it, it hands over to paceline-lab-torch.
struct Laboratory {
  std::vector<std::string> words;  // The handover repeats this command line.
  // It computes gradients with LibTorch. It is empty in paceline-lab.
  TorchSources torch_sources;
};

// Parses the command line, runs the command and returns the exit code.
int run_laboratory(int argc, char** argv, Laboratory laboratory);

// Makes the experiment without its candidates. For a model that needs LibTorch, this process
// becomes paceline-lab-torch. With `always_trains`, example_config() is the default of --train.
Result<Experiment> make_experiment(const LabArgs& args, const Laboratory& laboratory,
                                   bool always_trains = false);

std::vector<std::string> cluster_names();

std::string failed_text(const std::vector<FailedPolicy>& failed);  // It has a line for each policy.

}  // namespace paceline::lab
