#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/algo/optim/momentum.h"
#include "paceline/algo/optim/optimizer.h"
#include "paceline/algo/optim/schedule.h"
#include "paceline/base/ids.h"
#include "paceline/base/result.h"
#include "paceline/base/time.h"
#include "paceline/protocol/messages.h"

namespace paceline::core {
struct CoordinatorOptions;
}

// A RunSpec is the whole description of a run. `train` and `run` make it from a file and the
// command line, and save it as config.toml. Every process of the run, a resumed run and a new
// leader read that file whole. The parser, the printer and docs/reference/config.md all come from
// one table of keys in run_spec.cc.
namespace paceline::store {

enum class Transport : std::uint8_t { Unix, Tcp };
std::string_view to_string(Transport transport);

// Local steps that a worker makes between two merges, on average.
struct LocalSteps {
  std::uint64_t count = 1;  // 0: "auto"
  bool operator==(const LocalSteps&) const = default;
};

// Each server has this many replicas.
struct Replicas {
  std::uint32_t count = 0;
  bool is_auto = false;  // Each server gets one replica as soon as another machine joins.
  bool operator==(const Replicas&) const = default;
};

struct RunSpec {
  struct Run {
    std::uint64_t seed = 1;
    std::string dir = "runs";
    double save_timeout = 600;     // seconds
    std::string resume;            // a run to go on from; empty: none
    double checkpoint_every = 60;  // seconds; 0: never
    std::uint64_t checkpoint_every_samples = 0;
    std::uint32_t checkpoints = 2;  // that are kept
    bool operator==(const Run&) const = default;
  } run;
  struct Model {
    std::string name = "cnn";
    // These two are the workers' command. An empty program means paceline-worker.
    std::string program;
    std::vector<std::string> script;  // If this is not empty, `program` is its interpreter.
    bool operator==(const Model&) const = default;
  } model;
  struct Data {
    std::string name = "fashion_mnist";
    std::string path;  // empty: where the data set's package puts it
    bool operator==(const Data&) const = default;
  } data;
  struct Train {
    // The budget of the whole run: one of the two. complete() turns epochs into samples.
    std::optional<std::uint64_t> samples;
    std::optional<double> epochs;
    std::uint64_t batch_size = 32;
    std::optional<double> target_accuracy;
    bool stop_at_target = false;
    std::uint64_t eval_every_samples = 6000;  // 0: only at the end
    bool evaluate = true;
    bool operator==(const Train&) const = default;
  } train;
  struct Optimizer {
    optim::OptimizerConfig rule;
    double lr = 0.1;
    optim::LrScale lr_scale = optim::LrScale::PerSample;
    optim::MomentumScale momentum_scale = optim::MomentumScale::Backdated;
    optim::Schedule schedule;
    bool operator==(const Optimizer&) const = default;
  } optimizer;
  struct Sync {
    std::string policy = "elastic_bsp:15";
    LocalSteps local_steps;
    bool background = true;
    Compression compression = Compression::Float32;
    bool operator==(const Sync&) const = default;
  } sync;
  struct Outer {                    // only with local steps
    std::string name = "nesterov";  // or "average"
    double lr = 0.7;
    double momentum = 0.9;
    bool operator==(const Outer&) const = default;
  } outer;
  struct GradientCode {
    std::string scheme = "none";
    bool operator==(const GradientCode&) const = default;
  } code;
  struct Cluster {
    std::uint32_t workers = 4;
    std::uint32_t servers = 2;
    Replicas replicas;
    Transport transport = Transport::Unix;
    bool tls = false;
    bool journal = false;
    std::string listen = "127.0.0.1:0";
    std::vector<std::uint64_t> batch_sizes;  // [workers], or empty: train.batch_size for all
    std::vector<double> step_floor_ms;       // [workers], or empty: none
    // How long a process may be missing, in seconds.
    double start_timeout = 600;
    double lost_after = 15;
    double give_up_after = 60;
    double server_timeout = 300;
    double minority_timeout = 43200;
    std::uint32_t restarts = 5;  // of a worker that crashes, in a row
    bool operator==(const Cluster&) const = default;
  } cluster;

  bool is_script() const { return !model.script.empty(); }
  // The coordinator leases positions of a stream. This names what one position is.
  std::string_view unit() const { return is_script() ? "batches" : "samples"; }
  bool operator==(const RunSpec&) const = default;
};

// `paceline run` begins with these values. `paceline train` begins with RunSpec{}.
RunSpec script_defaults();

// One setting of the command line, stronger than the file.
struct Override {
  std::string key;     // "sync.policy"
  std::string value;   // as TOML; text needs no quotes
  std::string option;  // named by errors: "--sync"
};
// "a.b=value", as --set takes it.
Result<Override> parse_override(std::string_view text);

// What the caller knows and this folder does not: models and data sets. An error names the key in
// `where`.
using SpecCheck = std::function<Status(const RunSpec&)>;

// Code::InvalidArgument for all that is wrong, with file and line (or the option) in `where`.
Result<RunSpec> read_run_spec(const std::string& path, std::span<const Override> overrides = {},
                              const SpecCheck& check = {});
// name: what errors call the text.
Result<RunSpec> parse_run_spec(std::string_view text, const std::string& name,
                               std::span<const Override> overrides = {},
                               const SpecCheck& check = {});

// Applies the overrides to a spec and checks the result. Errors call the spec `name`.
Result<RunSpec> with_overrides(RunSpec spec, const std::string& name,
                               std::span<const Override> overrides, const SpecCheck& check = {});

// The budget in samples. dataset_size: of the training set.
void complete(RunSpec& config, std::uint64_t dataset_size);

// The whole configuration; parse_run_spec() gives the same again.
std::string to_toml(const RunSpec& config);

// config: completed. The policy comes from sync::make_policy(config.sync.policy, local_steps).
core::CoordinatorOptions coordinator_options(const RunSpec& config);
// Of that worker's steps; zero if none is set.
Duration step_floor(const RunSpec& config, WorkerId worker);
// The servers of a low-rank code keep more between two steps than a copy holds.
bool can_have_replicas(const RunSpec& config);

// What may stand in a configuration, in order, and what stands there in this one.
struct KeyDoc {
  std::string key;    // "train.batch_size"
  std::string type;   // "whole number"
  std::string value;  // as TOML, and JSON as well; empty: not set
  std::string doc;
};
std::vector<KeyDoc> config_keys(const RunSpec& config = {});
// As a table for docs/reference/config.md.
std::string config_keys_markdown();

}  // namespace paceline::store
