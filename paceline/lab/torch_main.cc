// paceline-lab-torch runs `paceline sim` on models that need LibTorch.

#include "paceline/lab/laboratory.h"
#include "paceline/os/self.h"
#include "paceline/trainers/libtorch/builtin.h"

int main(int argc, char** argv) {
  using namespace paceline;
  os::keep_freed_memory();
  const auto torch_sources = [](const store::RunSpec& config) {
    return train::torch_sources(
        {.model = config.model.name, .data = config.data.name, .path = config.data.path});
  };
  return lab::run_laboratory(argc, argv, {.torch_sources = torch_sources});
}
