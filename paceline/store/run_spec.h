#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/ids.h"
#include "paceline/base/result.h"
#include "paceline/base/time.h"
#include "paceline/core/engine.h"
#include "paceline/core/server_placement.h"
#include "paceline/optim/momentum.h"
#include "paceline/optim/optimizer.h"
#include "paceline/optim/schedule.h"
#include "paceline/protocol/messages.h"

namespace paceline::cluster {
struct Options;
}
namespace paceline::parameter_server {
struct CoordinatorOptions;
}

// Many processes need a run's settings, and some start hours later or on another host. If each got
// its own options, a forgotten one would silently change the training after a resume or a failover.
//
// A RunSpec is the whole description of a run. `train` and `run` make it from a file and the
// command line, and save it as config.toml. Every process of the run, a resumed run and a new
// leader read that file whole. The parser, the printer and docs/reference/config.md all come from
// one table of keys in key_table.h.
namespace paceline::store {

// Which machines may vote, lead and hold shards.
enum class Trust : std::uint8_t { All, Owner };
std::string_view to_string(Trust trust);

// Who goes on if a run that has never had more than two hosts is cut.
enum class TwoHosts : std::uint8_t { Both, First };
std::string_view to_string(TwoHosts two_hosts);

// Whether the workers divide each batch among them. With Auto a script's run does so if that is
// faster.
enum class SplitBatches : std::uint8_t { Auto, On, Off };
std::string_view to_string(SplitBatches split_batches);
std::string_view to_string(core::Transport transport);

// What a model predicts from a table. With Auto, the target's values decide.
enum class LearningTask : std::uint8_t { Auto, Classification, Regression };
std::string_view to_string(LearningTask task);

struct RunSpec {
  struct Run {
    std::uint64_t seed = 1;
    std::uint32_t script_seed = 0;  // 0 means `seed`.
    std::string dir = "runs";
    double save_timeout = 600;  // seconds
    std::string resume;
    std::string id;
    double checkpoint_every = 60;  // seconds
    std::uint64_t checkpoint_every_samples = 0;
    std::uint32_t checkpoints = 2;
    bool operator==(const Run&) const = default;
  } run;
  struct Model {
    std::string name = "mlp";
    std::string program;  // The workers' program. If empty, they run paceline-worker.
    std::string script;   // The script, module or command that `program` runs, if any.
    // All arguments of `program` for a script. They may hold secrets, so they are never saved or
    // sent to another host.
    std::vector<std::string> arguments;
    // The run whose trained model gives the first weights. The coordinator never opens this path.
    // It reads the copy in RunFolder::initial_model().
    std::string init_from = {};
    // A model of dense layers needs no LibTorch.
    bool is_dense() const { return name.starts_with("mlp") || name == "softmax"; }
    bool operator==(const Model&) const = default;
  } model;
  struct Data {
    std::string name = "fashion_mnist";
    std::string path;
    std::uint32_t partitions = 1;  // Partitions of the training set (ADR 32).
    // The remaining members describe the user's own files. Lists are separated by commas.
    std::string target = {};
    std::string ignore = {};
    std::string numeric = {};
    std::string categorical = {};
    LearningTask task = LearningTask::Auto;
    double validation = 0.1;  // Share of the samples.
    std::string validation_path = {};
    std::string validation_target = {};
    std::optional<bool> header = {};
    std::string separator = {};
    std::string decimal = {};
    std::string date_order = {};
    std::string encoding = "UTF-8";
    std::string missing = "NA,N/A,n/a,#N/A,null,NULL,?";
    std::uint32_t max_categories = 10'000;
    bool clip_outliers = true;
    std::uint32_t image_size = 0;
    std::string schema = {};
    std::string prepared = {};
    bool is_builtin() const { return name != "table" && name != "images"; }
    bool has_target_file() const { return target.ends_with(".npy"); }
    bool operator==(const Data&) const = default;
  } data;
  struct Train {
    // The run's budget, in samples or in epochs. complete() turns epochs into samples.
    std::optional<std::uint64_t> samples;
    std::optional<double> epochs;
    std::optional<std::uint64_t> max_steps;  // Only for a script on the parameter server.
    std::uint64_t batch_size = 32;
    std::optional<double> target_accuracy;
    bool stop_at_target = false;
    std::uint64_t eval_every_samples = 6000;
    bool evaluate = true;
    std::uint32_t patience = 0;  // evaluations
    bool operator==(const Train&) const = default;
  } train;
  struct Optimizer {
    optim::OptimizerConfig config;
    double lr = 0.1;
    optim::LrScale lr_scale = optim::LrScale::PerSample;
    optim::MomentumScale momentum_scale = optim::MomentumScale::Backdated;
    double clip_spikes = 0;
    optim::Schedule schedule;
    bool operator==(const Optimizer&) const = default;
  } optimizer;
  struct Sync {
    std::string policy = "elastic_bsp:15";  // Empty for a script in lockstep.
    SplitBatches split_batches = SplitBatches::Auto;
    bool merge = false;
    bool force_sharing = false;
    std::optional<CompressionSpec> compression;
    bool take_over = true;
    bool exact = false;
    core::Transport exchange = core::Transport::Auto;

    std::optional<Compression> compression_type() const {
      return compression ? std::optional(compression->type) : std::nullopt;
    }
    bool operator==(const Sync&) const = default;
  } sync;
  struct GradientCode {
    std::string scheme = "none";
    bool operator==(const GradientCode&) const = default;
  } code;
  struct Cluster {
    std::uint32_t workers = 4;
    std::uint32_t servers = 2;
    std::uint32_t server_hosts = 1;
    core::ProcessorChoice processor = core::ProcessorChoice::Auto;
    std::vector<double> step_floor_ms;  // [workers]
    std::uint32_t min_machines = 1;
    std::uint32_t data_machines = 1;
    std::string accept_difference;  // Topics, separated by commas.
    Trust trust = Trust::All;
    TwoHosts two_hosts = TwoHosts::Both;
    bool main_first = false;
    bool torchrun_env = false;
    // Time limits in seconds.
    double join_timeout = 1800;
    double start_timeout = 600;
    double lost_after = 15;
    double hang_after = 30;
    double attach_timeout = 120;
    double give_up_after = 60;
    double rejoin_timeout = 60;
    double server_timeout = 300;
    double election_timeout = 3;
    double minority_timeout = 43200;
    std::uint32_t restarts = 5;
    std::uint32_t token_lifetime = 0;
    bool operator==(const Cluster&) const = default;
  } cluster;

  bool is_script() const { return !model.script.empty(); }
  bool is_lockstep() const { return is_script() && sync.policy.empty(); }
  // The data is partitioned, and the method lets a host hold only some partitions.
  bool splits_data() const;
  core::Engine engine() const {
    return is_lockstep() ? core::Engine::Lockstep : core::Engine::ParameterServer;
  }
  // The coordinator leases positions of a stream. This names what one position is.
  std::string_view unit() const { return is_script() ? "batches" : "samples"; }
  bool operator==(const RunSpec&) const = default;
};

// A key of [data] that names a file or a folder. Each machine has its own value.
struct DataPath {
  std::string_view key;
  std::string_view option;
  std::string RunSpec::Data::*member;
};
// Returns those that are set.
std::vector<DataPath> data_paths(const RunSpec::Data& data);

// `paceline run` begins with these values. `paceline train` begins with RunSpec{}.
RunSpec script_defaults();

// An Override is one setting of the command line.
struct Override {
  std::string key;     // "sync.policy"
  std::string value;   // TOML, but text needs no quotes.
  std::string option;  // The option that errors name, such as "--sync".
};
// Parses "a.b=value", as --set takes it.
Result<Override> parse_override(std::string_view text);

// A SpecCheck checks what this folder does not know: models, data sets and gradient codes. Its
// error names the key in `where`.
using SpecCheck = std::function<Status(const RunSpec&)>;

// Some defaults depend on the data. A SpecDefaults gets the unchecked spec, and the keys that the
// file or an override has set. Its values apply to all other keys.
using KeySet = std::set<std::string>;
using SpecDefaults = std::function<Result<std::vector<Override>>(const RunSpec&, const KeySet&)>;

// Reads a TOML file. Any mistake gives Code::InvalidArgument, with file and line or the option in
// `where`.
Result<RunSpec> read_run_spec(const std::string& path, std::span<const Override> overrides = {},
                              const SpecCheck& check = {}, const SpecDefaults& defaults = {});
// Does the same with TOML text, which errors call `name`.
Result<RunSpec> parse_run_spec(std::string_view text, const std::string& name,
                               std::span<const Override> overrides = {},
                               const SpecCheck& check = {}, const SpecDefaults& defaults = {});

// Applies the overrides to a spec and checks the result. Errors call the spec `name`.
Result<RunSpec> with_overrides(RunSpec spec, const std::string& name,
                               std::span<const Override> overrides, const SpecCheck& check = {});

// Turns a budget in epochs into samples, for a training set of that size.
void complete(RunSpec& config, std::uint64_t dataset_size);

// Prints the whole spec. parse_run_spec() turns the text into the same spec again.
std::string to_toml(const RunSpec& config);

// Derives the coordinator's options from a completed spec.
parameter_server::CoordinatorOptions coordinator_options(const RunSpec& config);
// Derives the agents' options. The caller gives each host its own seed.
cluster::Options agent_options(const RunSpec& config);
// Returns the minimum time of that worker's steps, or zero.
Duration step_floor(const RunSpec& config, WorkerId worker);

// A KeyDoc describes one key, and its value in a spec.
struct KeyDoc {
  std::string key;    // "train.batch_size"
  std::string type;   // "an integer"
  std::string value;  // Valid TOML and JSON. Empty if the key is not set.
  std::string doc;
};
std::vector<KeyDoc> config_keys(const RunSpec& config = {});
// Returns the table of keys for docs/reference/config.md.
std::string config_keys_markdown();

}  // namespace paceline::store
