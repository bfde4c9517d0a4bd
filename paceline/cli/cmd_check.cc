// `paceline check` reads, completes and prints a configuration. It starts nothing.

#include <memory>
#include <optional>

#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/core/memory_need.h"
#include "paceline/launch/console/output.h"
#include "paceline/launch/load_config.h"
#include "paceline/launch/own_data.h"
#include "paceline/monitoring/report/summary.h"
#include "paceline/parameter_server/push/coded/library.h"
#include "paceline/runtime/child/role_process.h"
#include "paceline/sync/registry.h"
#include "paceline/trainers/catalog/catalog.h"
#include "paceline/trainers/catalog/data.h"
#include "paceline/trainers/prepared/data_set.h"

namespace paceline::cli {
namespace {

using monitoring::Json;

constexpr std::uint64_t kFloatBytes = 4;

// A Preview holds the sizes that follow from a spec.
struct Preview {
  std::uint64_t parameters = 0;
  std::uint64_t pushes = 0;
  double epochs = 0;
  std::uint64_t server_bytes = 0;  // The host's memory beside its workers.
  std::uint64_t worker_bytes = 0;  // Each worker's memory beside its libraries and one batch.
  std::optional<trainers::DataInfo> data;  // Empty for a user's own program.
  const sync::PolicyEntry* policy = nullptr;
  std::unique_ptr<parameter_server::GradientCode> code;  // Null without a code.
};

// A C++ worker has its own weights and gradients, and may keep the training set in memory.
void add_memory(const store::RunSpec& config, Preview& preview) {
  const std::uint64_t vector = preview.parameters * kFloatBytes;
  core::HostLoad load = runtime::load_of({}, config);
  load.parameters = preview.parameters;
  load.own = {.weights = vector, .training = vector + preview.data->worker_bytes};
  load.all_workers = config.cluster.workers;
  load.workers = 0;
  preview.server_bytes = core::memory_need(load).peak;
  load.workers = 1;
  preview.worker_bytes = core::memory_need(load).peak - preview.server_bytes;
}

Result<Preview> make_preview(const store::RunSpec& config) {
  Preview preview;
  const std::uint64_t samples = config.train.samples.value_or(0);
  preview.pushes = (samples + config.train.batch_size - 1) / config.train.batch_size;
  const std::string_view name = split(config.sync.policy, ':').front();
  for (const sync::PolicyEntry& policy : sync::policies()) {
    if (policy.name == name) preview.policy = &policy;
  }
  // A script's code may need workers that join later. With partitions, the run forms the code.
  if (config.code.scheme != "none" && !config.splits_data()) {
    auto code = parameter_server::coded::library().plan(
        {config.code.scheme, config.cluster.workers, config.run.seed});
    if (code) preview.code = std::move(*code);
  }
  if (!config.model.program.empty()) return preview;
  const auto data = trainers::describe_data(config.data);
  if (!data) return fail(data.error());
  preview.data = *data;
  preview.parameters =
      trainers::parameter_count(config.model.name, preview.data->shape, preview.data->outputs)
          .value_or(0);
  preview.epochs = static_cast<double>(samples) / static_cast<double>(preview.data->train_samples);
  add_memory(config, preview);
  return preview;
}

std::string describe_model_and_data(const store::RunSpec& config, const Preview& preview) {
  if (!preview.data) {
    return cat("program     ", config.model.program, ", with its own model and data\n",
               "budget      ", *config.train.samples, " samples: ", preview.pushes,
               " pushes of at most ", config.train.batch_size, "\n");
  }
  const std::string data_bytes = bytes_text(static_cast<double>(preview.worker_bytes));
  std::string out;
  out += cat("model       ", config.model.name, ", ", preview.parameters, " parameters (",
             bytes_text(static_cast<double>(preview.parameters * kFloatBytes)), ")\n");
  out += cat("data        ", config.data.name, ": ", preview.data->train_samples, " to train, ",
             preview.data->test_samples, " to test, ",
             config.data.path.empty() ? "generated" : cat("in ", config.data.path), "\n");
  if (const auto& manifest = preview.data->manifest)
    out += join(launch::preparation_report(config.data, *manifest), "\n") + "\n";
  out += cat("budget      ", *config.train.samples, " samples (", fixed(preview.epochs, 2),
             " epochs): ", preview.pushes, " pushes of at most ", config.train.batch_size, "\n");
  out += cat("memory      servers and checkpoints ",
             bytes_text(static_cast<double>(preview.server_bytes)), ", each worker ", data_bytes,
             " beside its libraries and one batch\n");
  return out;
}

std::string describe(const store::RunSpec& config, const Preview& preview) {
  std::string out;
  out += cat("processes   1 coordinator, ", counted(config.cluster.servers, "server"), ", ",
             counted(config.cluster.workers, "worker"),
             config.train.evaluate ? ", 1 evaluator" : ", no evaluator", "\n");
  out += describe_model_and_data(config, preview);
  out += cat("policy      ", config.sync.policy, "\n",
             preview.policy ? launch::wrapped(preview.policy->doc, 12) : "");
  if (config.splits_data()) {
    if (config.code.scheme != "none") out += cat("code        ", config.code.scheme, "\n");
    out += cat("partitions  ", config.data.partitions, ". A step has ",
               config.data.partitions * config.train.batch_size,
               " samples, from all of them. The hosts' files and speeds decide the groups\n");
  } else if (preview.code) {
    out += cat(
        "code        ", preview.code->spec(), "\n",
        launch::wrapped(cat("A superstep is ", preview.code->partitions(), " batches; any ",
                            config.cluster.workers - preview.code->stragglers(), " of ",
                            config.cluster.workers, " workers give the sum. See `paceline code`."),
                        12));
  }
  return out;
}

// Turns text into TOML comments, so that the output is a valid configuration.
std::string as_comments(std::string_view text) {
  std::string out;
  for (const std::string_view line : split(trim(text), '\n')) out += cat("# ", line, "\n");
  return out;
}

Json data_json(const store::RunSpec& config, const std::optional<trainers::DataInfo>& data) {
  if (!data) return nullptr;
  Json files = Json::array();
  const trainers::DataSource none;
  const trainers::DataSource* const source = trainers::find_data(config.data.name).value_or(&none);
  for (const auto* half : {&source->train, &source->test}) {
    for (const trainers::DataFile& file : *half) {
      files.push_back({{"name", file.name}, {"bytes", file.bytes}});
    }
  }
  return {{"name", config.data.name},
          {"path", config.data.path},
          {"train_samples", data->train_samples},
          {"test_samples", data->test_samples},
          {"files", std::move(files)}};
}

Json code_json(const parameter_server::GradientCode* code) {
  if (code == nullptr) return nullptr;
  return {{"spec", code->spec()},
          {"partitions", code->partitions()},
          {"stragglers", code->stragglers()}};
}

Json to_json(const store::RunSpec& config, const Preview& preview) {
  const bool own = !preview.data;
  return {{"config", monitoring::config_json(config)},
          {"toml", store::to_toml(config)},
          {"processes",
           {{"coordinator", 1},
            {"servers", config.cluster.servers},
            {"workers", config.cluster.workers},
            {"evaluator", config.train.evaluate ? 1 : 0}}},
          {"parameters", own ? Json(nullptr) : Json(preview.parameters)},
          {"samples", *config.train.samples},
          {"epochs", own ? Json(nullptr) : Json(preview.epochs)},
          {"pushes", preview.pushes},
          {"memory_bytes",
           own ? Json(nullptr)
               : Json{{"servers", preview.server_bytes}, {"worker", preview.worker_bytes}}},
          {"data", data_json(config, preview.data)},
          {"policy",
           {{"spec", config.sync.policy},
            {"doc", preview.policy ? Json(preview.policy->doc) : Json(nullptr)},
            {"source", preview.policy ? Json(preview.policy->source) : Json(nullptr)},
            {"file", preview.policy ? Json(preview.policy->file) : Json(nullptr)}}},
          {"code", code_json(preview.code.get())}};
}

int print_keys(bool json) {
  if (!json) {
    launch::print(store::config_keys_markdown());
    return 0;
  }
  Json out = Json::array();
  for (const store::KeyDoc& key : store::config_keys()) {
    const Json value = parse_json_or_null(key.value, kLocalJson);
    out.push_back({{"key", key.key}, {"type", key.type}, {"default", value}, {"doc", key.doc}});
  }
  launch::print_json(out);
  return 0;
}

}  // namespace

int cmd_check(const CheckArgs& args) {
  if (args.keys) return print_keys(args.json);
  if (args.config.empty() && !args.data && args.program.empty()) {
    const Error missing{.what = "CONFIG, --data or a worker program is required",
                        .fix = "see: paceline check --help",
                        .where = "check"};
    return launch::report_error(missing, args.json);
  }
  const auto config = launch::load_config(args);
  if (!config) return launch::report_error(config.error(), args.json);
  const auto preview = make_preview(*config);
  if (!preview) return launch::report_error(preview.error(), args.json);
  if (!args.json)
    launch::print(cat(store::to_toml(*config), "\n", as_comments(describe(*config, *preview))));
  // The data are checked last, so that missing files do not hide the configuration.
  if (auto ok = launch::load_config(args, true); !ok)
    return launch::report_error(ok.error(), args.json);
  if (args.json) launch::print_json(to_json(*config, *preview));
  return 0;
}

}  // namespace paceline::cli
