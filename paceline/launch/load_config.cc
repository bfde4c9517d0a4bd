#include "paceline/launch/load_config.h"

#include <algorithm>
#include <span>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/launch/initial_model.h"
#include "paceline/launch/own_data.h"
#include "paceline/launch/partitions.h"
#include "paceline/launch/python.h"
#include "paceline/parameter_server/push/coded/library.h"
#include "paceline/protocol/messages.h"
#include "paceline/store/checkpoint.h"
#include "paceline/store/rescue_folder.h"
#include "paceline/store/run_folder.h"
#include "paceline/sync/registry.h"
#include "paceline/trainers/catalog/catalog.h"
#include "paceline/trainers/catalog/data.h"
#include "paceline/trainers/prepared/data_set.h"

namespace paceline::launch {
namespace {

// Only a user's own program knows its model and its data.
Status check_own_program(const store::RunSpec& config) {
  if (!config.is_script() &&
      (!own_data_keys(config.data).empty() || config.model.name.starts_with("mlp:"))) {
    return invalid(cat(config.model.program, " has its own model, and reads its data itself"),
                   "leave out --target, --hidden and the other options for tables",
                   "model.program");
  }
  if (config.train.samples) return {};
  return invalid(cat("only ", config.model.program, " knows how long an epoch is"),
                 "set train.samples instead of train.epochs", "train.epochs");
}

// A run that may grow only needs a code that exists for some number of workers.
Result<std::unique_ptr<parameter_server::GradientCode>> plan_code(const store::RunSpec& config,
                                                                  Workers workers) {
  constexpr std::uint32_t kMaxNewcomers = 64;
  const auto plan_with = [&](std::uint32_t more) {
    return parameter_server::coded::library().plan(
        {config.code.scheme, config.cluster.workers + more, config.run.seed});
  };
  auto plan = plan_with(0);
  if (plan) return plan;
  if (config.splits_data()) workers = Workers::MayGrow;  // Its groups may have any size.
  for (std::uint32_t more = 1; workers == Workers::MayGrow && more <= kMaxNewcomers; ++more) {
    if (auto larger = plan_with(more)) return larger;
  }
  return invalid(plan.error().what, plan.error().fix, "code.scheme");
}

// Checks that the model can be split over the servers.
Status check_shards(const store::RunSpec& config, std::span<const Tensor> tensors,
                    Workers workers) {
  const std::uint64_t servers = config.cluster.servers;
  const std::uint64_t floats = float_count(tensors);
  const auto too_many = [&](std::uint64_t pieces, std::string_view of) {
    return invalid(
        cat(config.model.name, " has ", pieces, " ", of, ", too few for ", servers, " servers"),
        cat("set cluster.servers to ", pieces, " at most"), "cluster.servers");
  };
  if (floats < servers) return too_many(floats, "parameters");
  constexpr std::uint64_t kMaxShard = protocol::Limits{}.payload_bytes / sizeof(float);
  if (floats / servers >= kMaxShard) {
    return invalid(cat("a shard of ", floats / servers, " floats is too large for one message"),
                   cat("set cluster.servers to ", floats / kMaxShard + 1, " or more"),
                   "cluster.servers");
  }
  if (config.code.scheme == "none") return {};
  const auto plan = plan_code(config, workers);
  if (!plan) return fail(plan.error());
  if (auto ok = (*plan)->check(tensors); !ok) return fail_at(ok.error(), "code.scheme");
  const bool fits = !(*plan)->needs_whole_tensors() || tensors.size() >= servers;
  return fits ? Status{} : too_many(tensors.size(), "tensors");
}

// The coordinator would refuse such a resume too, but its folder would then be `latest`.
Status check_resumed_data(const store::RunSpec& config, const trainers::DataInfo& data,
                          const std::vector<Tensor>& tensors) {
  if (config.run.resume.empty()) return {};
  const auto saved = store::read_newest_checkpoint(
      store::RunFolder{config.run.resume}.checkpoints(), [](const Error&) {});
  if (!saved) return {};  // The run reports a missing or damaged checkpoint.
  if ((*saved)->inputs != data.inputs) {
    return invalid(
        "the data differs from that of the resumed run",
        "use the same files and options. To train that model on new data, replace --resume "
        "by --init-from",
        "data.path");
  }
  if ((*saved)->tensors == tensors) return {};
  return invalid("the resumed run has other layers", "leave this setting out, or start a new run",
                 "model.name");
}

// Checks the model against the user's own data, which has been prepared.
Status check_own_model(const store::RunSpec& config, Workers workers) {
  const auto data = trainers::describe_data(config.data);
  if (!data) return fail(data.error());
  const std::string& name = config.model.name;
  const trainers::Schema& schema = data->manifest->schema;
  if (!schema.image && trainers::find_model(name) && !config.model.is_dense()) {
    return invalid(cat(name, " is a model for images"), "use mlp, softmax, or --hidden WIDTHS",
                   "model.name");
  }
  const auto tensors = trainers::tensors(name, data->shape, data->outputs);
  if (!tensors) return fail_at(tensors.error(), "model.name");
  if (schema.is_regression() && config.train.target_accuracy) {
    return invalid("a regression has no accuracy", "leave out train.target_accuracy",
                   "train.target_accuracy");
  }
  if (auto ok = check_resumed_data(config, *data, *tensors); !ok) return ok;
  if (auto ok = check_holdings(config, workers); !ok) return ok;
  if (auto ok = check_initial_model(config, *tensors); !ok) return ok;
  return check_shards(config, *tensors, workers);
}

Status check_names(const store::RunSpec& config, Workers workers) {
  if (config.code.scheme != "none") {
    if (const auto plan = plan_code(config, workers); !plan) return fail(plan.error());
  }
  if (!config.model.program.empty()) return check_own_program(config);
  if (!config.data.is_builtin()) return {};  // load_config() checks it against the files.
  if (const auto keys = own_data_keys(config.data); !keys.empty()) {
    return invalid(cat("the run has options for your own files, but names the built-in data set ",
                       config.data.name),
                   cat("leave out data.name, or ", join(keys)), "data.name");
  }
  if (config.data.partitions > 1) {
    return invalid("a built-in data set has no partitions", "leave out data.partitions",
                   "data.partitions");
  }
  const auto data = trainers::find_data(config.data.name);
  if (!data) return fail_at(data.error(), "data.name");
  const auto layers = trainers::layers_of(config.model.name, (*data)->shape, (*data)->classes);
  if (!layers) return fail_at(layers.error(), "model.name");
  if (auto ok = check_shards(config, trainers::tensors(*layers), workers); !ok) return ok;
  if (auto ok = check_initial_model(config, trainers::tensors(*layers)); !ok) return ok;
  if (!(*data)->has_files() && !config.data.path.empty()) {
    return invalid(cat((*data)->name, " is generated, and reads no files"),
                   "leave out data.path, or data.name", "data.path");
  }
  if ((*data)->has_files() && config.data.path.empty() && (*data)->default_path.empty()) {
    return invalid(
        cat("no package installs ", (*data)->name, " anywhere, so data.path must be set"),
        (*data)->fix, "data.path");
  }
  return {};
}

// A name that is not a file here may be a command in PATH.
std::string path_of_program(const std::string& name) {
  if (name.find('/') != name.npos || !store::is_missing(name)) return name;
  const std::string found = find_in_path(name);
  return found.empty() ? name : found;
}

template <typename Parse>
Result<store::RunSpec> completed(const ConfigArgs& args, std::vector<store::Override> overrides,
                                 const Parse& parse) {
  for (const std::string& text : args.set) {
    auto setting = store::parse_override(text);
    if (!setting) return fail(setting.error());
    overrides.push_back(std::move(*setting));
  }
  if (args.data) overrides.push_back({"data.path", *args.data, "--data"});
  if (!args.program.empty())
    overrides.push_back({"model.program", path_of_program(args.program.front()), "PROGRAM"});
  if (args.target) overrides.push_back({"data.target", *args.target, "--target"});
  if (args.validation)
    overrides.push_back({"data.validation_path", *args.validation, "--validation"});
  if (args.validation_target)
    overrides.push_back({"data.validation_target", *args.validation_target, "--validation-target"});
  for (const auto& [name, columns] : {std::pair{"ignore", &args.ignore},
                                      {"numeric", &args.numeric},
                                      {"categorical", &args.categorical}}) {
    if (!columns->empty())
      overrides.push_back({cat("data.", name), join(*columns, ","), cat("--", name)});
  }
  if (args.task) overrides.push_back({"data.task", *args.task, "--task"});
  if (args.hidden) overrides.push_back({"model.name", cat("mlp:", *args.hidden), "--hidden"});
  if (args.epochs) overrides.push_back({"train.epochs", *args.epochs, "--epochs"});
  if (args.lr) overrides.push_back({"optimizer.lr", *args.lr, "--lr"});
  if (args.batch_size) overrides.push_back({"train.batch_size", *args.batch_size, "--batch-size"});
  if (args.max_steps) overrides.push_back({"train.max_steps", *args.max_steps, "--max-steps"});
  if (args.init_from) overrides.push_back({"model.init_from", *args.init_from, "--init-from"});
  // A resumed run has weights of its own.
  if (!args.resume.empty()) overrides.push_back({"model.init_from", "", "--resume"});
  if (args.sync) overrides.push_back({"sync.policy", *args.sync, "--sync"});
  if (args.split_batches)
    overrides.push_back({"sync.split_batches", *args.split_batches, "--split-batches"});
  if (args.exact) overrides.push_back({"sync.exact", "true", "--exact"});
  if (args.merge) overrides.push_back({"sync.merge", "true", "--merge"});
  if (args.main_first) overrides.push_back({"cluster.main_first", "true", "--main-first"});
  if (args.torchrun_env) overrides.push_back({"cluster.torchrun_env", "true", "--torchrun-env"});
  if (args.exchange) overrides.push_back({"sync.exchange", *args.exchange, "--exchange"});
  if (args.code) overrides.push_back({"code.scheme", *args.code, "--code"});
  if (args.compression)
    overrides.push_back({"sync.compression", *args.compression, "--compression"});
  Result<store::RunSpec> config = parse(overrides);
  if (config && !args.program.empty())
    config->model.arguments.assign(args.program.begin() + 1, args.program.end());
  if (!config || !config->model.program.empty() || !config->data.is_builtin()) return config;
  const trainers::DataSource& data = **trainers::find_data(config->data.name);
  if (config->data.path.empty()) config->data.path = data.default_path;
  store::complete(*config, data.train_samples);
  return config;
}

// Returns the paths that a machine must name itself. The folder of a package needs no name.
std::vector<store::DataPath> paths_to_name(const store::RunSpec& spec) {
  const auto data = trainers::find_data(spec.data.name);
  const bool is_usual =
      spec.model.program.empty() && data && (*data)->default_path == spec.data.path;
  return is_usual ? std::vector<store::DataPath>{} : store::data_paths(spec.data);
}

// Without its program or its data, a resumed run would silently train something else.
Status check_named_again(const store::RunSpec& config, const ConfigArgs& args) {
  std::string_view key = unnamed_data_key(config, args);
  if (!config.model.program.empty() && !names_key(args, "model.program")) key = "model.program";
  if (key.empty()) return {};
  return invalid("a resume must name the run's data and program again",
                 cat("if you trust it, add ", input_words(config),
                     config.model.program.empty() ? "" : ", with the program's arguments"),
                 std::string(key));
}

}  // namespace

std::string_view unnamed_data_key(const store::RunSpec& spec, const ConfigArgs& args) {
  // A prepared data set has its targets and its validation samples.
  if (args.data && !spec.data.is_builtin() && trainers::is_prepared(*args.data)) return {};
  for (const store::DataPath& path : paths_to_name(spec)) {
    if (!names_key(args, path.key)) return path.key;
  }
  return {};
}

Status check_data(const store::RunSpec& config) {
  if (!config.model.program.empty() || !config.data.is_builtin()) return {};
  const trainers::DataSource& data = **trainers::find_data(config.data.name);
  const std::string& path = config.data.path.empty() ? data.default_path : config.data.path;
  const Status ok = trainers::check_files(config.data.name, path);
  return ok ? ok : fail_at(ok.error(), "data.path");
}

Result<store::RunSpec> load_config(const ConfigArgs& args, bool with_data, Workers workers) {
  const bool reads_saved_spec = args.config.empty() && !args.resume.empty();
  std::string prepared;  // Only this machine may choose that folder, and no file.
  const auto defaults = [&](const store::RunSpec& given,
                            const store::KeySet& keys) -> Result<std::vector<store::Override>> {
    if (given.is_script()) return {};
    if (auto ok = reads_saved_spec ? check_named_again(given, args) : Status{}; !ok)
      return fail(ok.error());
    // A user's model may be too small for two shards.
    if (!given.model.program.empty()) return std::vector{store::Override{"cluster.servers", "1"}};
    const bool is_typo = args.data && !keys.contains("data.name") && store::is_missing(*args.data);
    if (!is_typo && !names_own_data(given, keys)) return {};
    return load_own_data(given, keys).map([&](const OwnData& data) {
      prepared = data.prepared;
      return data.defaults;
    });
  };
  const auto check = [&](store::RunSpec config) -> Status {
    config.data.prepared = prepared;
    if (with_data && config.is_script()) {
      return invalid("this run trains a script",
                     cat("type: paceline run --resume RUN ", config.model.name), "model.script");
    }
    // A script's code may need workers that join later.
    if (auto ok = check_names(config, config.is_script() ? Workers::MayGrow : workers); !ok)
      return ok;
    if (config.is_lockstep()) return {};
    if (auto ok = prepared.empty() ? Status{} : check_own_model(config, workers); !ok) return ok;
    const Status fits = sync::check_workers(config.sync.policy, config.cluster.workers);
    if (!fits && workers == Workers::Fixed) return fail_at(fits.error(), "sync.policy");
    return with_data ? check_data(config) : Status{};
  };
  std::string file = args.config;
  std::vector<store::Override> implied;
  if (!args.resume.empty()) {
    const auto saved = resumed_spec(args);
    if (!saved) return saved;
    if (file.empty()) file = store::RunFolder{saved->run.resume}.config();
    implied = {{"run.resume", saved->run.resume, "--resume"},
               {"run.seed", cat(saved->run.seed), "--resume"}};
    // It held for the earlier start only.
    if (args.config.empty()) implied.push_back({"cluster.min_machines", "1", "--resume"});
    if (args.config.empty()) implied.push_back({"run.dir", saved->run.dir, "--resume"});
  }
  // A code needs bsp, so --code replaces the file's policy. A policy on the command line comes
  // later, and wins.
  if (args.code && trim(*args.code) != "none") implied.push_back({"sync.policy", "bsp", "--code"});
  auto config = completed(args, std::move(implied), [&](const auto& overrides) {
    return file.empty() ? store::parse_run_spec("", "the command line", overrides, check, defaults)
                        : store::read_run_spec(file, overrides, check, defaults);
  });
  if (config && !prepared.empty()) use_prepared_folder(*config, prepared);
  return config;
}

Result<store::RunSpec> load_config_text(std::string_view text, const ConfigArgs& args) {
  return completed(args, {}, [&](const auto& overrides) {
    return store::parse_run_spec(text, "the built-in task", overrides, [](const auto& config) {
      return check_names(config, Workers::Fixed);
    });
  });
}

Result<store::RunSpec> apply_options(store::RunSpec spec, const ConfigArgs& args,
                                     std::vector<store::Override> more) {
  return completed(args, std::move(more), [&](const auto& overrides) {
    return store::with_overrides(
        std::move(spec), "the run's configuration", overrides,
        [](const auto& config) { return check_names(config, Workers::MayGrow); });
  });
}

void drop_programs_and_paths(store::RunSpec& spec) {
  spec.run.dir = store::RunSpec{}.run.dir;
  spec.run.resume.clear();
  std::erase_if(spec.run.id, [](char c) { return c == '/' || c == '\0'; });  // W&B names a folder.
  spec.model.program.clear();
  spec.model.init_from.clear();
  spec.data.prepared.clear();
  for (const store::DataPath& path : store::data_paths(spec.data)) (spec.data.*path.member).clear();
}

std::vector<std::string> program_with_arguments(const store::RunSpec& spec) {
  std::vector<std::string> words = spec.model.arguments;
  if (!spec.model.program.empty()) words.insert(words.begin(), spec.model.program);
  return words;
}

std::string program_words(const store::RunSpec& spec) {
  return join_each(program_with_arguments(spec), " ", launch::quoted);
}

std::string input_words(const store::RunSpec& spec) {
  std::vector<std::string> words;
  for (const store::DataPath& path : paths_to_name(spec))
    words.push_back(cat(path.option, " ", launch::quoted(spec.data.*path.member)));
  if (!spec.model.program.empty()) words.push_back(cat("-- ", program_words(spec)));
  return join(words, " ");
}

bool names_key(const ConfigArgs& args, std::string_view key) {
  if (key == "data.path" && args.data) return true;
  if (key == "data.target" && args.target) return true;
  if (key == "data.validation_path" && args.validation) return true;
  if (key == "data.validation_target" && args.validation_target) return true;
  if (key == "model.program" && !args.program.empty()) return true;
  return std::ranges::any_of(args.set, [&](const std::string& setting) {
    const auto override = store::parse_override(setting);
    return override && override->key == key;
  });
}

store::RunSpec with_own_setting(const ConfigArgs& args, std::string_view key) {
  store::RunSpec spec;
  spec.train.samples = 1;  // A spec without a budget would be refused.
  for (const std::string& setting : args.set) {
    const auto override = store::parse_override(setting);
    if (!override || override->key != key) continue;
    spec = store::with_overrides(spec, "", std::span(&*override, 1)).value_or(spec);
  }
  return spec;
}

std::string runs_folder(const ConfigArgs& args, std::string otherwise) {
  return names_key(args, "run.dir") ? with_own_setting(args, "run.dir").run.dir : otherwise;
}

Result<store::RunSpec> written_spec(const ConfigArgs& args) {
  const store::Override any_budget{"train.samples", "1"};
  return store::read_run_spec(args.config, std::span(&any_budget, 1));
}

Result<store::RunSpec> resumed_spec(const ConfigArgs& args) {
  std::string dir = store::RunSpec{}.run.dir;
  if (!args.config.empty() && !names_key(args, "run.dir")) {
    const auto given = written_spec(args);
    if (!given) return given;
    dir = given->run.dir;
  }
  const auto run = store::find_run(runs_folder(args, dir), args.resume);
  if (!run) return fail(run.error());
  auto spec = store::read_run_spec(run->config().string());
  if (!spec) return spec;
  drop_programs_and_paths(*spec);
  const auto folders = store::folders_of_run(*run);
  if (!folders) return fail(folders.error());
  // A damaged checkpoint ranks above none, so that the user hears of the damage.
  std::optional<std::pair<bool, std::uint64_t>> best;
  spec->run.resume = run->path.string();
  for (const store::RunFolder& host :
       store::with_rescue_folders(*folders, store::rescue_places())) {
    const auto progress = store::newest_progress(host.checkpoints());
    if (!progress && store::forbids_fallback(progress.error())) return fail(progress.error());
    if (!progress && progress.error().code == Code::NotFound) continue;
    if (const std::pair rank(progress.has_value(), progress.value_or(0)); !best || rank > *best) {
      best = rank;
      spec->run.resume = host.path.string();
    }
  }
  return spec;
}

}  // namespace paceline::launch
