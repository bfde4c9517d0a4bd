// paceline-eigen-worker trains dense models without LibTorch. It serves all tables, and replaces
// paceline-worker where LibTorch is missing, as in the wheel.

#include "paceline/cli/builtin_worker.h"
#include "paceline/trainers/eigen/native_source.h"

int main(int argc, char** argv) {
  using namespace paceline;
  return cli::run_builtin_worker(argc, argv, trainers::native_source, trainers::native_evaluation);
}
