#include "paceline/experiments/setup.h"

#include <cstring>
#include <filesystem>
#include <limits>
#include <sstream>
#include <system_error>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/experiments/cluster_spec.h"
#include "paceline/experiments/lockstep.h"
#include "paceline/experiments/training.h"
#include "paceline/os/process.h"
#include "paceline/os/self.h"
#include "paceline/store/run_folder.h"
#include "paceline/trainers/catalog/catalog.h"
#include "paceline/trainers/catalog/data.h"

namespace paceline::experiments {
namespace {

namespace fs = std::filesystem;

constexpr std::uint32_t kDefaultWorkers = 4;
constexpr std::uint64_t kDefaultSteps = 1000;
constexpr std::uint64_t kMaxSeeds = 1000;
constexpr std::uint64_t kMaxPushes = std::uint64_t{1} << 40U;
constexpr double kMaxSeconds = 1e8;

// ---- the cluster ----

Result<ClusterSpec> cluster_of_file(const fs::path& file) {
  auto text = store::read_file(file);
  if (!text) return fail(text.error());
  if (file.extension() != ".jsonl") return parse_cluster(*text, file.string());
  std::istringstream decisions(std::move(*text));
  return cluster_of_run(decisions, file.string());
}

Result<ClusterSpec> cluster_of_folder(const fs::path& path) {
  std::error_code error;
  // Resolve a link such as `latest` to get the run's name.
  const fs::path there = fs::canonical(path, error);
  const store::RunFolder folder{error ? path : there};
  if (store::is_missing(folder.decisions())) {
    return fail(Code::NotFound, "this folder has no decisions.jsonl",
                "give the folder of a run that `paceline train` made", path.string());
  }
  auto cluster = cluster_of_file(folder.decisions());
  const auto config = store::read_run_spec(folder.config().string());
  if (!cluster || !config) return cluster;
  cluster->servers = config->cluster.servers;
  const trainers::DataSource* data = trainers::find_data(config->data.name).value_or(nullptr);
  if (data != nullptr && config->model.program.empty()) {
    const auto count = trainers::parameter_count(config->model.name, data->shape, data->classes);
    if (count) cluster->parameters = *count;
  }
  return cluster;
}

Result<ClusterSpec> named_cluster(const std::string& name) {
  for (const ClusterSpec& profile : profiles()) {
    if (profile.name == name) return profile;
  }
  std::error_code error;
  if (fs::is_directory(name, error)) return cluster_of_folder(name);
  if (fs::exists(name, error)) return cluster_of_file(name);
  const std::vector<std::string> names = cluster_names();
  const std::string meant = nearest(name, names);
  const bool is_path = name.find('/') != std::string::npos || name.find('.') != std::string::npos;
  return fail(is_path ? Code::NotFound : Code::InvalidArgument,
              cat("there is no cluster and no file '", name, "'"),
              meant.empty() ? cat("give a cluster file, a run's folder, or one of ", join(names))
                            : cat("did you mean ", meant, "?"),
              "--cluster");
}

// The workers get the speeds that the configuration would have on fast machines.
ClusterSpec cluster_of_config(const store::RunSpec& config) {
  ClusterSpec cluster = equal_cluster(config.cluster.workers);
  cluster.servers = config.cluster.servers;
  if (config.cluster.step_floor_ms.empty()) return cluster;
  cluster.name = "the configuration's cluster";
  for (std::uint32_t w = 0; w < config.cluster.workers; ++w) {
    cluster.workers[w] = {.speed = {.step = store::step_floor(config, {w})}};
  }
  return cluster;
}

Result<ClusterSpec> load_cluster(const SimArgs& args, const store::RunSpec* config) {
  if (!args.cluster.empty() && args.workers) {
    return invalid("--cluster and --workers exclude each other",
                   "a cluster says how many workers it has", "--workers");
  }
  if (args.workers && (*args.workers == 0 || *args.workers > kMaxWorkers)) {
    return invalid(cat(*args.workers, " workers"), cat("1 to ", kMaxWorkers), "--workers");
  }
  if (!args.cluster.empty()) return named_cluster(args.cluster);
  if (args.workers) return equal_cluster(*args.workers);
  return config != nullptr ? cluster_of_config(*config) : equal_cluster(kDefaultWorkers);
}

// ---- training ----

// Replaces this process with paceline-experiments-torch, with the same arguments.
Error hand_over(const Program& program) {
  const std::string path = os::program_folder() + "/paceline-experiments-torch";
  std::vector<std::string> words{path};
  words.insert(words.end(), program.words.begin(), program.words.end());
  os::replace_process(std::move(words));
  return {.code = Code::Refused,
          .what = cat("this model needs LibTorch, and ", path,
                      " cannot be started: ", std::strerror(errno)),
          .fix = trainers::kWithoutLibTorch,
          .where = "model.name"};
}

// ---- the arguments ----

// The simulator ignores some keys of a configuration, so setting them is an error.
Status check_set(const SimArgs& args) {
  const bool config_is_cluster = args.cluster.empty() && !args.workers;
  for (const std::string& text : args.train.set) {
    const auto set = store::parse_override(text);
    if (!set) return fail(set.error());
    const auto refuse = [&](std::string fix) {
      return invalid(cat(set->key, " sets nothing here"), std::move(fix), "--set");
    };
    if (set->key == "sync.policy" || set->key == "code.scheme") {
      return refuse(cat("give --compare ", set->value));
    }
    if (set->key == "sync.split_batches") return refuse(cat("give --compare ", kLockstep));
    if (set->key == "sync.take_over")
      return refuse("give --compare lockstep:take_over=false, or dssp:take_over=false");
    if (set->key == "sync.merge" || set->key == "sync.force_sharing") {
      const std::string name = set->key.substr(set->key.find('.') + 1);
      return refuse(cat("give --compare ", kLockstep, ":", name, "=", set->value));
    }
    if (set->key == "run.dir") return refuse("leave it out: nothing is kept of the runs");
    if (!set->key.starts_with("cluster.")) continue;
    const bool is_simulated = set->key == "cluster.workers" || set->key == "cluster.servers" ||
                              set->key == "cluster.step_floor_ms";
    if (!is_simulated) return refuse("leave it out: the simulator has no sockets");
    if (!config_is_cluster) return refuse("--workers or --cluster say what is simulated");
  }
  return {};
}

Status check(const SimArgs& args) {
  if (args.seeds == 0 || args.seeds > kMaxSeeds) {
    return invalid(cat(args.seeds, " seeds"), cat("1 to ", kMaxSeeds), "--seeds");
  }
  if (args.seed && *args.seed > std::numeric_limits<std::uint64_t>::max() - args.seeds) {
    return invalid(cat("seeds from ", *args.seed, " on"), "choose a smaller first one", "--seed");
  }
  if (args.steps && args.seconds) {
    return invalid("--steps and --seconds exclude each other", "leave one of them out",
                   "--seconds");
  }
  if (args.steps && *args.steps == 0) return invalid("0 steps", "at least 1", "--steps");
  if (args.seconds && !(*args.seconds > 0 && *args.seconds <= kMaxSeconds)) {
    return invalid(cat(*args.seconds, " seconds"), cat("above 0, at most ", kMaxSeconds),
                   "--seconds");
  }
  if (args.train.config.empty() && !args.train.set.empty()) {
    return invalid("there is no configuration to set anything in", "give --train CONFIG.toml",
                   "--set");
  }
  if (args.train.config.empty() && args.validate) {
    return invalid("there is no model to validate", "give --train CONFIG.toml", "--validate");
  }
  return check_set(args);
}

}  // namespace

std::vector<std::string> cluster_names() {
  std::vector<std::string> names;
  for (const ClusterSpec& profile : profiles()) names.push_back(profile.name);
  return names;
}

Result<Experiment> make_experiment(const SimArgs& args, const Program& program) {
  if (auto ok = check(args); !ok) return fail(ok.error());
  std::optional<store::RunSpec> config;
  if (!args.train.config.empty()) {
    auto loaded = load_task(args.train);
    if (!loaded) return fail(loaded.error());
    config = std::move(*loaded);
  }
  auto cluster = load_cluster(args, config ? &*config : nullptr);
  if (!cluster) return fail(cluster.error());
  Experiment experiment{.cluster = std::move(*cluster),
                        .steps = args.steps,
                        .seconds = args.seconds,
                        .first_seed = args.seed.value_or(config ? config->run.seed : 1),
                        .seeds = args.seeds};
  if (config) {
    const auto find_torch = [&](const store::RunSpec&) -> Result<MakeSources> {
      if (program.make_torch) return program.make_torch;
      return fail(hand_over(program));
    };
    auto training = training_of(*config, args.train, find_torch, args.validate);
    if (!training) return fail(training.error());
    experiment.training = std::move(*training);
  } else if (!args.steps && !args.seconds) {
    experiment.steps = kDefaultSteps;
  }
  const std::uint64_t max_steps = kMaxPushes / experiment.cluster.workers.size();
  if (experiment.steps && *experiment.steps > max_steps) {
    return invalid(cat(*experiment.steps, " steps a worker are too many"),
                   cat("at most ", max_steps, " for this cluster"), "--steps");
  }
  return experiment;
}

}  // namespace paceline::experiments
