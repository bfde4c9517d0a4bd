#pragma once

#include <functional>
#include <span>
#include <string>

#include "paceline/base/result.h"
#include "paceline/store/run_folder.h"
#include "paceline/trainers/catalog/catalog.h"
#include "paceline/trainers/tabular/row_reader.h"

// The body of `paceline predict`. paceline-worker runs it too, for models that need LibTorch.
namespace paceline::launch {

struct PredictRequest {
  store::RunFolder run;
  std::string path;  // A table, or images.
  bool probabilities = false;
  bool json = false;
  trainers::CsvFormat format = {};
};

using MakePredictor = std::function<Result<trainers::Predictor>(
    std::span<const trainers::Layer> layers, std::span<const float> parameters)>;

// Prints each prediction of the run's trained model as soon as it is known. It prints nothing
// before it calls `make`. Returns the exit code.
int print_predictions(const PredictRequest& request, const MakePredictor& make);

}  // namespace paceline::launch
