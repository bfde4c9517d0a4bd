// `paceline predict` applies a run's model to a table.

#include <charconv>
#include <cstdio>
#include <string>

#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/launch/console/output.h"
#include "paceline/launch/console/terminal.h"
#include "paceline/report/summary.h"
#include "paceline/store/checkpoint.h"
#include "paceline/trainers/eigen/predict.h"

namespace paceline::cli {
namespace {

Result<train::Predictions> predictions_of(const PredictArgs& args) {
  const auto run = store::find_run(args.dir, args.run);
  if (!run) return fail(run.error());
  const auto model = store::read_trained_model(
      *run, [](const Error& damage) { launch::notify(to_string(damage)); });
  if (!model) return fail(model.error());
  const store::RunFolder host{std::filesystem::path((*model)->file).parent_path().parent_path()};
  const report::Json summary = report::read_summary(host).value_or(report::Json());
  const bool is_complete = (*model)->evaluation ? report::field(summary, "exit_code") == 0
                                                : stem_of((*model)->file) == "final";
  if (!is_complete || !report::field(summary, "error").is_null())
    launch::notify(cat("the run has not finished successfully; using ", (*model)->file));
  return train::predict(**model, args.file);
}

std::string csv_line(const std::string& cell) {
  if (cell.find_first_of(",\"\r\n") == cell.npos) return cell + '\n';
  std::string line = "\"";
  for (const char c : cell) line.append(c == '"' ? 2 : 1, c);
  return line + "\"\n";
}

// A number gets the fewest digits that identify its float32.
std::string prediction_text(const train::Schema& schema, float value) {
  if (!schema.is_regression()) return schema.labels[static_cast<std::size_t>(value)];
  char text[32];
  return {text, std::to_chars(text, text + sizeof text, value).ptr};
}

}  // namespace

int cmd_predict(const PredictArgs& args) {
  const auto predictions = predictions_of(args);
  if (!predictions) return launch::report_error(predictions.error(), args.json);
  const auto& schema = predictions->schema;
  if (args.json) {
    const auto entry = [&](float value) {
      return schema.is_regression() ? report::Json(value)
                                    : report::Json(prediction_text(schema, value));
    };
    launch::print_json({{"target", schema.target.name},
                        {"predictions", report::list_of(predictions->values, entry)}});
  } else {
    // The number of an array's column would look like the first prediction.
    const bool has_name = !schema.target.name.empty() && !parse_uint(schema.target.name);
    launch::print(csv_line(has_name ? schema.target.name : "target"));
    for (const float value : predictions->values)
      launch::print(csv_line(prediction_text(schema, value)));
  }
  if (std::fflush(stdout) == 0 && std::ferror(stdout) == 0) return 0;
  return launch::report_error(
      {Code::Refused, "the predictions cannot be written", "is the disk full?"}, false);
}

}  // namespace paceline::cli
