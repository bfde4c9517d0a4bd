#pragma once

#include <cstdint>
#include <memory>
#include <span>
#include <string_view>

#include "paceline/base/result.h"
#include "paceline/core/gradient_source.h"
#include "paceline/trainers/catalog/catalog.h"
#include "paceline/trainers/catalog/data.h"

// Real gradients without LibTorch, for the simulator and the wheel: those of the catalogue's
// models that are dense layers alone, by Eigen. Parameters, initial values, images and loss are
// those of the LibTorch models.
//
// Values that are not finite go through: a run that diverges has a loss of NaN and goes on.
namespace paceline::trainers {

// The seed decides the initial parameters. A model with other than dense layers is an error. The
// loss of a regression is the mean squared error.
Result<std::unique_ptr<core::GradientSource>> native_source(std::string_view model,
                                                            const Examples& train,
                                                            std::uint64_t seed);
Result<std::unique_ptr<core::Evaluation>> native_evaluation(std::string_view model,
                                                            const Examples& test);
// The layers are those of a model that is_native().
Predictor make_predictor(std::span<const Layer> layers, std::span<const float> parameters);

// Makes sources for the simulator.
Result<core::Sources> make_native(std::string_view model, std::shared_ptr<const Dataset> train,
                                  std::shared_ptr<const Dataset> test, std::uint64_t seed);

}  // namespace paceline::trainers
