#pragma once

#include <cstdint>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include <torch/torch.h>

#include "paceline/trainers/libtorch/task.h"

// A worker with a LibTorch model and data of one's own:
//
//   int main(int argc, char** argv) {
//     return paceline::trainers::worker_main(argc, argv, [](const paceline::trainers::RunInfo& run)
//     {
//       torch::manual_seed(run.seed);
//       return paceline::trainers::make_task(net, samples, loss);
//     });
//   }
namespace paceline::trainers {

// Parameters and buffers, under the names that PyTorch's state_dict() gives them.
inline std::vector<NamedTensor> tensors_of(const torch::nn::Module& module) {
  std::vector<NamedTensor> tensors;
  for (const auto& item : module.named_parameters()) tensors.push_back({item.key(), item.value()});
  for (const auto& item : module.named_buffers()) {
    tensors.push_back({item.key(), item.value(), /*is_buffer=*/true});
  }
  return tensors;
}

// Makes the task of a module. `samples` is the size of the training set.
//
//   auto task = make_task(net, x.size(0), [=](Net& net, const torch::Tensor& indices) {
//     return torch::mse_loss(net.forward(x.index_select(0, indices)), y.index_select(0, indices));
//   });
template <typename Module, typename Loss>
Task make_task(std::shared_ptr<Module> module, std::uint64_t samples, Loss loss) {
  return {.tensors = tensors_of(*module),
          .set_training = [module](bool on) { module->train(on); },
          .samples = samples,
          .loss = [module, loss = std::move(loss)](
                      const torch::Tensor& indices) { return loss(*module, indices); }};
}

template <typename Module, typename Loss>
Task make_task(const torch::nn::ModuleHolder<Module>& module, std::uint64_t samples, Loss loss) {
  return make_task(module.ptr(), samples, std::move(loss));
}

// Fills a module with a model that a run has saved, to use it or to train it further.
inline void load(torch::nn::Module& module, const std::string& path) {
  load_tensors(tensors_of(module), path);
}

}  // namespace paceline::trainers
