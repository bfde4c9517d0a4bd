#include "paceline/launch/predictions.h"

#include <algorithm>
#include <charconv>
#include <cstdio>
#include <utility>

#include "paceline/base/printable.h"
#include "paceline/base/text.h"
#include "paceline/launch/console/output.h"
#include "paceline/monitoring/report/json_field.h"
#include "paceline/monitoring/report/summary.h"
#include "paceline/store/checkpoint.h"
#include "paceline/trainers/prepared/predict.h"

namespace paceline::launch {
namespace {

using monitoring::json_line;

void say(const std::string& text) {
  std::fputs(cat("paceline: ", printable(text), "\n").c_str(), stderr);
}

// A number gets the fewest digits that identify its float32.
std::string float_text(float value) {
  char text[32];
  return {text, std::to_chars(text, text + sizeof text, value).ptr};
}

const std::string& label_of(const trainers::Schema& schema,
                            const trainers::Prediction& prediction) {
  return schema.labels[static_cast<std::size_t>(prediction.value)];
}

bool looks_like_formula(std::string_view text) {
  text.remove_prefix(std::min(text.find_first_not_of(' '), text.size()));
  if (text.find_first_of("=+-@\t\r") != 0) return false;
  const bool has_sign = text.front() == '+' || text.front() == '-';
  const bool is_number =
      has_sign && text.find_first_of("0123456789.") == 1 && parse_double(text.substr(1));
  return !is_number;
}

// Each function returns the text to print.
class PredictionFormat {
 public:
  virtual ~PredictionFormat() = default;
  virtual std::string begin(bool has_files) const = 0;
  virtual std::string entry(const trainers::Prediction& prediction, bool is_first) const = 0;
  virtual std::string end(const Status& outcome) const = 0;
};

// The first column always has the prediction.
class CsvPredictions final : public PredictionFormat {
 public:
  CsvPredictions(const trainers::Schema& schema, const PredictRequest& request)
      : schema_(schema), request_(request) {}

  std::string begin(bool has_files) const override {
    // The number of a column would look like the first prediction.
    const std::string& target = schema_.target.name;
    std::string line = target.empty() || parse_uint(target) ? "target" : cell(target);
    if (has_files) line += ",file";
    for (std::size_t i = 0; request_.probabilities && i < schema_.labels.size(); ++i)
      line += cat(",", cell("probability_" + schema_.labels[i]));
    return line + '\n';
  }

  std::string entry(const trainers::Prediction& prediction, bool) const override {
    std::string line = schema_.is_regression() ? float_text(prediction.value)
                                               : cell(label_of(schema_, prediction));
    if (!prediction.file.empty()) line += cat(",", cell(prediction.file));
    for (std::size_t i = 0; request_.probabilities && i < schema_.labels.size(); ++i)
      line += cat(",", float_text(prediction.probabilities[i]));
    return line + '\n';
  }

  std::string end(const Status&) const override { return {}; }

 private:
  // A spreadsheet would run a text such as "=1+1" as a formula. An apostrophe keeps it a text.
  // The quotes also protect a text from a spreadsheet that separates cells by semicolons or tabs.
  static std::string cell(std::string text) {
    if (looks_like_formula(text)) text.insert(0, "'");
    if (text.find_first_of(",;\t\"\r\n") == text.npos) return text;
    std::string quoted = "\"";
    for (const char c : text) quoted.append(c == '"' ? 2 : 1, c);
    return quoted + '"';
  }

  const trainers::Schema& schema_;
  const PredictRequest& request_;
};

class JsonPredictions final : public PredictionFormat {
 public:
  JsonPredictions(const trainers::Schema& schema, const PredictRequest& request)
      : schema_(schema), request_(request) {}

  std::string begin(bool) const override {
    return cat("{\"run\": ", json_line(request_.run.name()),
               ", \"target\": ", json_line(schema_.target.name),
               ", \"labels\": ", schema_.is_regression() ? "null" : json_line(schema_.labels),
               ", \"predictions\": [");
  }

  std::string entry(const trainers::Prediction& prediction, bool is_first) const override {
    monitoring::Json json = schema_.is_regression()
                                ? monitoring::Json(prediction.value)
                                : monitoring::Json(label_of(schema_, prediction));
    if (request_.probabilities || !prediction.file.empty()) {
      json = {{"prediction", json}, {"file", nullptr}, {"probabilities", nullptr}};
      if (!prediction.file.empty()) json["file"] = prediction.file;
      if (request_.probabilities) json["probabilities"] = prediction.probabilities;
    }
    return cat(is_first ? "\n" : ",\n", json_line(json));
  }

  // The output stays one JSON value if an error interrupts the predictions.
  std::string end(const Status& outcome) const override {
    if (outcome) return "\n]}\n";
    return cat("\n], \"error\": ", json_line(monitoring::error_json(outcome.error())["error"]),
               "}\n");
  }

 private:
  const trainers::Schema& schema_;
  const PredictRequest& request_;
};

// After a refused training, `latest` still means the run before it. So the user must see the name.
void name_model(const store::RunFolder& run, const core::Checkpoint& model) {
  const std::filesystem::path file = model.file;
  const auto spec = store::read_run_spec(run.config().string());
  say(cat("using ", file.filename().string(), " of the run ", run.name(),
          spec ? cat(", which was trained on ", spec->data.path) : ""));
  const store::RunFolder host{file.parent_path().parent_path()};
  const monitoring::Json summary = monitoring::read_summary(host).value_or(monitoring::Json());
  const bool is_complete =
      model.evaluation ? monitoring::field(summary, "exit_code") == 0 : file.stem() == "final";
  if (!is_complete || !monitoring::field(summary, "error").is_null())
    say("warning: the run has not finished successfully");
}

struct TrainedModel {
  trainers::Schema schema;
  trainers::Predictor predictor;
};

Result<TrainedModel> load_model(const PredictRequest& request, const MakePredictor& make) {
  std::vector<Error> damages;
  const auto model =
      store::read_trained_model(request.run, [&](const Error& error) { damages.push_back(error); });
  if (!model) return fail(damages.empty() ? model.error() : damages.front());
  const auto schema = trainers::parse_schema((*model)->inputs);
  if (!schema) {
    return fail(Code::Corruption, "this model was not trained on a table or on own images",
                "load its .safetensors file in your own program", (*model)->file);
  }
  if (request.probabilities && schema->is_regression()) {
    return invalid("a regression has no probabilities",
                   "leave it out, or train with --task classification", "--probabilities");
  }
  if (schema->image && request.format != trainers::CsvFormat{})
    return invalid("these keys describe a table, but the model takes images", "leave them out",
                   "--set");
  const trainers::Shape shape = schema->input_shape();
  const auto name = trainers::model_with((*model)->tensors, shape, schema->outputs());
  if (!name) return fail_at(name.error(), (*model)->file);
  const auto predictor =
      make(*trainers::layers_of(*name, shape, schema->outputs()), core::parameters_of(**model));
  if (!predictor) return fail(predictor.error());
  for (const Error& damage : damages) say("warning: " + to_string(damage));
  name_model(request.run, **model);
  return TrainedModel{*schema, *predictor};
}

Status check_output() {
  if (std::ferror(stdout) == 0) return {};
  return fail(Code::Refused, "the predictions cannot be written", "free some disk space");
}

}  // namespace

int print_predictions(const PredictRequest& request, const MakePredictor& make) {
  const auto model = load_model(request, make);
  if (!model) return report_error(model.error(), request.json);
  const CsvPredictions csv(model->schema, request);
  const JsonPredictions json(model->schema, request);
  const PredictionFormat& format = request.json ? static_cast<const PredictionFormat&>(json) : csv;

  bool has_begun = false;
  const auto take = [&](const trainers::Prediction& prediction) {
    const bool is_first = !std::exchange(has_begun, true);
    if (is_first) print(format.begin(!prediction.file.empty()));
    print(format.entry(prediction, is_first));
    return check_output();
  };
  Status done =
      trainers::predict(model->schema, model->predictor, request.path, request.format, take, say);
  if (!done && !has_begun) return report_error(done.error(), request.json);
  if (!has_begun) print(format.begin(false));
  print(format.end(done));
  std::fflush(stdout);
  if (done) done = check_output();
  return done ? 0 : report_error(done.error(), false);
}

}  // namespace paceline::launch
