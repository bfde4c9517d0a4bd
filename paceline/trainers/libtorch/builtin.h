#pragma once

#include <cstdint>
#include <memory>
#include <string>

#include "paceline/base/result.h"
#include "paceline/core/gradient_source.h"

// The catalogue's models on its data sets, computed by LibTorch, which is not in this header.
namespace paceline::train {

struct Builtin {
  std::string model = "cnn";
  std::string data = "fashion_mnist";
  std::string path = {};   // The data's files are in this folder, or in their default one.
  std::uint64_t seed = 1;  // It decides the initial parameters.
};

// Reads the training set.
Result<std::unique_ptr<core::GradientSource>> make_source(const Builtin& builtin);
// Reads the test set.
Result<std::unique_ptr<core::Evaluation>> make_evaluation(const Builtin& builtin);

// Makes a factory for the laboratory, whose sources share the data. LibTorch computes on the
// calling thread alone. builtin.seed is ignored.
Result<core::SourcesFactory> torch_sources(const Builtin& builtin);

}  // namespace paceline::train
