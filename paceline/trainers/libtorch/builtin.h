#pragma once

#include <cstdint>
#include <memory>
#include <string>
#include <string_view>

#include "paceline/base/result.h"
#include "paceline/core/gradient_source.h"
#include "paceline/trainers/catalog/data.h"

// The catalogue's models on its data sets, computed by LibTorch, which is not in this header.
namespace paceline::train {

struct Builtin {
  std::string model = "cnn";
  std::string data = "fashion_mnist";
  std::string path = {};   // Folder of the data's files. Empty for the default.
  std::uint64_t seed = 1;  // Seed of the initial parameters.
};

// Reads the training set.
Result<std::unique_ptr<core::GradientSource>> make_source(const Builtin& builtin);
// Reads the test set.
Result<std::unique_ptr<core::Evaluation>> make_evaluation(const Builtin& builtin);

// Makes sources for the simulator. LibTorch computes on the calling thread alone.
Result<core::Sources> make_torch(std::string_view model, std::shared_ptr<const Dataset> train,
                                 std::shared_ptr<const Dataset> test, std::uint64_t seed);

}  // namespace paceline::train
