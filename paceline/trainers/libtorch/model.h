#pragma once

#include <cstdint>
#include <map>
#include <span>
#include <string>
#include <vector>

#include <ATen/core/Tensor.h>

#include "paceline/trainers/catalog/catalog.h"
#include "paceline/trainers/libtorch/task.h"

namespace paceline::trainers {

// Holds the tensors of a built-in model, and computes its layers with LibTorch's functions.
// torch::nn would do the same, but its headers take three times as long to compile.
//
// Convolutions run channels-last, which is the faster layout on a CPU.
class CatalogModel {
 public:
  // The seed decides the initial values.
  CatalogModel(const std::vector<Layer>& layers, std::uint64_t seed);
  // `values` is the flat vector of the model's tensors.
  CatalogModel(std::vector<Layer> layers, std::vector<float> values);

  std::vector<NamedTensor> tensors() const;
  // Whether batch norm normalises by the batch, and updates its running statistics.
  void set_training(bool on) { is_training_ = on; }
  // Turns float32 images [n, channels, height, width] into logits [n, classes].
  at::Tensor forward(const at::Tensor& images) const;

 private:
  at::Tensor run(std::span<const Layer> layers, at::Tensor x) const;
  // Returns a tensor of this layer, such as "weight". It is undefined if the layer has none.
  at::Tensor tensor(const Layer& layer, const char* name) const;

  std::vector<Layer> layers_;
  std::map<std::string, at::Tensor> tensors_;
  bool is_training_ = true;
};

}  // namespace paceline::trainers
