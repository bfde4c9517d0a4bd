#pragma once

#include <cstdint>
#include <memory>
#include <string>

#include "paceline/base/result.h"
#include "paceline/core/worker/gradient_source.h"

// The catalogue's models on its data sets, computed by LibTorch, which is not in this header.
namespace paceline::train {

struct Builtin {
  std::string model = "cnn";
  std::string data = "fashion_mnist";
  std::string path = {};   // the folder of the data set's files; empty: where its package puts them
  std::uint64_t seed = 1;  // of the initial parameters
};

// Reads the training set.
Result<std::unique_ptr<core::GradientSource>> make_source(const Builtin& builtin);
// Reads the test set.
Result<std::unique_ptr<core::Evaluation>> make_evaluation(const Builtin& builtin);

// For the laboratory; all that the factory makes share the data. Whatever thread calls, LibTorch
// computes on that one alone. builtin.seed does not matter.
Result<core::SourcesFactory> torch_sources(const Builtin& builtin);

}  // namespace paceline::train
