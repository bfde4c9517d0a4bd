// paceline-worker is a run's worker or evaluator, with LibTorch. `paceline train` starts it.
// `paceline predict` starts it as: --predict RUN_FOLDER PATH [--probabilities] [--json]

#include <algorithm>
#include <string>
#include <vector>

#include "paceline/cli/builtin_worker.h"
#include "paceline/launch/predictions.h"
#include "paceline/trainers/libtorch/builtin.h"

int main(int argc, char** argv) {
  using namespace paceline;
  const std::vector<std::string> words(argv + 1, argv + argc);
  if (words.size() < 3 || words[0] != "--predict")
    return cli::run_builtin_worker(argc, argv, trainers::torch_source, trainers::torch_evaluation);
  const auto has = [&](const char* flag) {
    return std::find(words.begin() + 3, words.end(), flag) != words.end();
  };
  return launch::print_predictions({{words[1]}, words[2], has("--probabilities"), has("--json")},
                                   trainers::torch_predictor);
}
