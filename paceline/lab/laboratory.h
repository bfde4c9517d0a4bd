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

// What `sim` and `advise` have in common: the cluster and the training of a command line, the
// machine that simulates, and the way to LibTorch.
namespace paceline::lab {

// How this program trains what needs LibTorch. paceline-lab cannot: it hands over to
// paceline-lab-torch.
struct Laboratory {
  std::vector<std::string> words;  // the command line, for handing over
  // Gradients of a run's model and data by LibTorch. Empty: not here.
  TorchSources torch_sources;
};

// The program: reads the words and carries out their command. Returns the exit code.
int run_laboratory(int argc, char** argv, Laboratory laboratory);

// What is to be simulated, but for the candidates. Models that need LibTorch are handed over to
// paceline-lab-torch, and this process becomes that one.
// always_trains: example_config() if no --train is given.
Result<Experiment> make_experiment(const LabArgs& args, const Laboratory& laboratory,
                                   bool always_trains = false);

std::vector<std::string> cluster_names();

std::string failed_text(const std::vector<FailedPolicy>& failed);  // a line each

}  // namespace paceline::lab
