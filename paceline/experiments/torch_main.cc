// paceline-experiments-torch runs `paceline sim` on models that need LibTorch.

#include "paceline/experiments/setup.h"
#include "paceline/os/self.h"
#include "paceline/trainers/libtorch/builtin.h"

int main(int argc, char** argv) {
  using namespace paceline;
  os::keep_freed_memory();
  return experiments::run_program(argc, argv, {.make_torch = trainers::make_torch});
}
