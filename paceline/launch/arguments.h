#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

// The options of the commands that start a host: `train`, `run` and `join`. cli/main.cc parses
// them.
namespace paceline::launch {

// An option whose value may be left out: "--open" or "--open=VALUE".
struct OptionalValue {
  bool is_given = false;
  std::string value;
};

struct ConfigArgs {
  std::string config;                // CONFIG.toml
  std::vector<std::string> set;      // "a.b=value"
  std::optional<std::string> data;   // Value of data.path.
  std::vector<std::string> program;  // A C++ worker program, followed by its arguments.
  std::optional<std::string> target;
  std::vector<std::string> ignore;
  std::vector<std::string> numeric;
  std::vector<std::string> categorical;
  std::optional<std::string> validation;  // Value of data.validation_path.
  std::optional<std::string> validation_target;
  std::optional<std::string> task;
  std::optional<std::string> hidden;
  std::optional<std::string> epochs;
  std::optional<std::string> lr;
  std::optional<std::string> batch_size;
  std::optional<std::string> max_steps;
  std::optional<std::string> sync;
  std::optional<std::string> split_batches;
  std::optional<std::string> exchange;
  bool exact = false;
  bool merge = false;
  bool main_first = false;
  bool torchrun_env = false;
  std::optional<std::string> code;
  std::optional<std::string> compression;
  std::optional<std::string> init_from;  // Name of a run.
  std::string resume;                    // The same.
  bool json = false;
  bool verbose = false;
};
// Options that let other machines into a new run.
struct OpenArgs {
  OptionalValue open;  // "ADDRESS:PORT"
  std::optional<std::uint32_t> min_machines;
  std::string advertise;
  std::optional<std::string> trust;
};
struct ScriptArgs : ConfigArgs {
  std::vector<std::string> script;       // The script's arguments follow its name.
  std::optional<std::uint32_t> workers;  // The default is one for each GPU, or one.
  std::optional<std::string> step_floor_ms;
  bool is_module = false;
  bool no_python = false;
  bool no_attach = false;
  std::optional<std::string> accept_difference;
  std::optional<std::string> dashboard;  // "HOST:PORT", or "off"
};
struct SshArgs {
  std::string python;
  std::vector<std::string> wheels;
  std::vector<std::string> variables;
  std::vector<std::string> hf_cache;
  bool yes = false;
  bool operator==(const SshArgs&) const = default;
};
struct RunArgs : ScriptArgs, OpenArgs {
  std::string job;
  std::string on;
  SshArgs ssh;
};
// `train` has the launchers of `run`, and no script.
struct TrainArgs : RunArgs {
  std::string report;  // File for a copy of the report.
};
struct JoinArgs : ScriptArgs {
  std::string key;     // "ADDRESS:PORT/TOKEN", or "-"
  std::string listen;  // "[ADDRESS:]PORT"
  bool no_listen = false;
  std::string advertise;
};

}  // namespace paceline::launch
