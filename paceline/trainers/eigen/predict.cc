#include "paceline/trainers/eigen/predict.h"

#include <algorithm>
#include <utility>

#include "paceline/base/finite.h"
#include "paceline/base/text.h"
#include "paceline/trainers/eigen/native_source.h"

namespace paceline::train {
namespace {

// The biases show the widths of the layers.
Result<Predictor> predictor_of(const core::Checkpoint& model, const Schema& schema) {
  std::vector<std::string> widths;
  for (std::size_t bias = 1; bias + 1 < model.tensors.size(); bias += 2)
    widths.push_back(cat(model.tensors[bias].size()));
  const std::string name = widths.empty() ? "softmax" : cat("mlp:", join(widths, ","));
  const auto layers = layers_of(name, schema.input_shape(), schema.outputs());
  if (!layers || tensors(*layers) != model.tensors)
    return fail(Code::Corruption, "the model does not fit its features", "train again", model.file);
  return make_predictor(*layers, core::parameters_of(model));
}

Result<std::vector<std::size_t>> find_features(const RowReader& rows, const Schema& schema,
                                               const std::string& path) {
  const std::size_t width = rows.columns().size();
  std::vector<std::size_t> columns;
  for (const Column& feature : schema.features) {
    if (!path.ends_with(".npy")) {
      const auto column = find_column(rows, feature.name, path);
      if (!column) return fail(column.error());
      columns.push_back(*column);
    } else if (width == schema.features.size()) {
      columns.push_back(columns.size());
    } else if (width == schema.columns && feature.index < width) {
      columns.push_back(feature.index);
    } else {
      return fail(
          Code::Corruption,
          cat("expected the shape (rows, ", schema.features.size(), "), got (rows, ", width, ")"),
          "save the features alone, or all columns of the training file", path);
    }
  }
  return columns;
}

}  // namespace

Result<Predictions> predict(const core::Checkpoint& model, const std::string& path) {
  const auto schema = parse_schema(model.inputs);
  if (!schema) return fail_at(schema.error(), model.file);
  const auto predictor = predictor_of(model, *schema);
  if (!predictor) return fail(predictor.error());
  const auto opened = open_rows(path);
  if (!opened) return fail(opened.error());
  RowReader& rows = **opened;
  const auto columns = find_features(rows, *schema, path);
  if (!columns) return fail(columns.error());

  Predictions predictions{*schema};
  std::vector<float> features(columns->size());
  while (true) {
    const auto has_row = rows.next();
    if (!has_row) return fail(has_row.error());
    if (!*has_row) return predictions;
    for (std::size_t i = 0; i < features.size(); ++i) {
      const auto value = read_number(rows, (*columns)[i], "fix the cell, or delete the row");
      if (!value) return fail(value.error());
      features[i] = schema->features[i].standardized(*value);
    }
    const std::span<const float> outputs = (*predictor)(features);
    const float value =
        schema->is_regression()
            ? static_cast<float>(schema->target.restored(outputs.front()))
            : static_cast<float>(std::ranges::max_element(outputs) - outputs.begin());
    if (!is_finite(outputs) || !is_finite({&value, 1})) {
      return fail(Code::Corruption, "the model's output is not finite",
                  "check this row for extreme values, and the training for divergence",
                  rows.place());
    }
    predictions.values.push_back(value);
  }
}

}  // namespace paceline::train
