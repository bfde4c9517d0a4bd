// `paceline predict` applies a run's model to a table or to images.

#include <algorithm>
#include <cerrno>
#include <cstring>
#include <string>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/launch/console/output.h"
#include "paceline/launch/predictions.h"
#include "paceline/os/file.h"
#include "paceline/os/process.h"
#include "paceline/os/self.h"
#include "paceline/trainers/eigen/native_source.h"
#include "paceline/trainers/prepared/prepare.h"

namespace paceline::cli {
namespace {

// Only paceline-worker links LibTorch. This returns only after a failure.
tl::unexpected<Error> predict_with_libtorch(const launch::PredictRequest& request) {
  const std::string worker = os::program_folder() + "/paceline-worker";
  if (!os::can_execute(worker))
    return fail(Code::Refused, "this model needs LibTorch, which this build lacks",
                trainers::kGetLibTorch);
  std::vector<std::string> words{worker, "--predict", request.run.path.string(), request.path};
  if (request.probabilities) words.emplace_back("--probabilities");
  if (request.json) words.emplace_back("--json");
  os::replace_process(words);
  return fail(Code::Refused, cat("the program does not start: ", std::strerror(errno)),
              trainers::kGetLibTorch, worker);
}

Result<trainers::CsvFormat> format_of_file(const PredictArgs& args) {
  const std::vector<std::string> keys{"data.header", "data.separator", "data.decimal",
                                      "data.date_order", "data.encoding"};
  std::vector<store::Override> overrides;
  for (const std::string& setting : args.set) {
    const auto parsed = store::parse_override(setting);
    if (!parsed) return fail(parsed.error());
    if (std::ranges::count(keys, parsed->key) == 0)
      return invalid("this key does not describe a file", cat("use ", join(keys)), parsed->option);
    overrides.push_back(*parsed);
  }
  store::RunSpec spec;
  spec.train.samples = 1;  // A spec without a budget would be refused.
  spec.data.name = "table";
  spec.data.path = "FILE";  // A table needs a path.
  return store::with_overrides(spec, "the command line", overrides).and_then([](const auto& given) {
    return trainers::format_of_options(given.data);
  });
}

}  // namespace

int cmd_predict(const PredictArgs& args) {
  const auto run = store::find_run(args.dir, args.run);
  if (!run) return launch::report_error(run.error(), args.json);
  const auto format = format_of_file(args);
  if (!format) return launch::report_error(format.error(), args.json);
  const launch::PredictRequest request{*run, args.file, args.probabilities, args.json, *format};
  const auto make = [&](std::span<const trainers::Layer> layers,
                        std::span<const float> parameters) -> Result<trainers::Predictor> {
    if (!trainers::is_native(layers)) return predict_with_libtorch(request);
    return trainers::make_predictor(layers, parameters);
  };
  return launch::print_predictions(request, make);
}

}  // namespace paceline::cli
