#pragma once

#include <cstdint>
#include <memory>
#include <span>
#include <string_view>

#include "paceline/base/result.h"
#include "paceline/core/gradient_source.h"
#include "paceline/trainers/catalog/data.h"

// The catalogue's models, computed by LibTorch, which is not in this header. eigen/native_source.h
// has the same functions for dense models.
namespace paceline::trainers {

// The seed decides the initial parameters.
Result<std::unique_ptr<core::GradientSource>> torch_source(std::string_view model,
                                                           const Examples& train,
                                                           std::uint64_t seed);
Result<std::unique_ptr<core::Evaluation>> torch_evaluation(std::string_view model,
                                                           const Examples& test);
Result<Predictor> torch_predictor(std::span<const Layer> layers, std::span<const float> parameters);

// Makes sources for the simulator. LibTorch computes on the calling thread alone.
Result<core::Sources> make_torch(std::string_view model, std::shared_ptr<const Dataset> train,
                                 std::shared_ptr<const Dataset> test, std::uint64_t seed);

}  // namespace paceline::trainers
