#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <span>
#include <string>
#include <string_view>

#include "paceline/base/result.h"
#include "paceline/core/gradient_source.h"
#include "paceline/trainers/catalog/catalog.h"
#include "paceline/trainers/catalog/data.h"
#include "paceline/trainers/tabular/table.h"

// Real gradients without LibTorch, for the simulator and the wheel: those of the catalogue's
// models that are dense layers alone, by Eigen. Parameters, initial values, images and loss are
// those of the LibTorch models.
//
// Values that are not finite go through: a run that diverges has a loss of NaN and goes on.
namespace paceline::train {

// The seed decides the initial parameters. A model with other than dense layers is an error.
Result<core::Sources> make_native(std::string_view model, std::shared_ptr<const Dataset> train,
                                  std::shared_ptr<const Dataset> test, std::uint64_t seed);

// Does the same for a table. The loss of a regression is the mean squared error of the
// standardized target.
Result<core::Sources> table_sources(std::string_view model, std::shared_ptr<const Table> table,
                                    std::uint64_t seed);

// Maps one sample's features to its logits or its standardized target. The result is valid until
// the next call.
using Predictor = std::function<std::span<const float>(std::span<const float> features)>;
// The layers are those of a model that is_native().
Predictor make_predictor(std::span<const Layer> layers, std::span<const float> parameters);

// Reads the data from `path` once. All sources of the factory share it.
Result<core::SourcesFactory> native_sources(std::string_view model, std::string_view data,
                                            const std::string& path);

}  // namespace paceline::train
