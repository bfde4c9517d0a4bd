// A worker that trains a network of 25 million parameters on random points.
// checkpoint.py times its checkpoints.
#include "paceline/trainers/libtorch/worker_main.h"

using namespace paceline::trainers;

Task make(const RunInfo& run) {
  torch::manual_seed(run.seed);
  const torch::Tensor x = torch::randn({4096, 784});
  const torch::Tensor y = torch::randint(10, {4096});
  torch::nn::Sequential net(torch::nn::Linear(784, 4620), torch::nn::ReLU(),
                            torch::nn::Linear(4620, 4620), torch::nn::ReLU(),
                            torch::nn::Linear(4620, 10));
  return make_task(net, 4096, [=](auto& model, const torch::Tensor& rows) {
    return torch::cross_entropy_loss(model.forward(x.index_select(0, rows)),
                                     y.index_select(0, rows));
  });
}

int main(int argc, char** argv) { return worker_main(argc, argv, make); }
