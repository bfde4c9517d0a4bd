#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "paceline/cli/app.h"

// Each command of `paceline` is a function from its options to the exit code. main.cc declares the
// options.
namespace paceline::cli {

struct ConfigArgs {
  std::string config;            // CONFIG.toml
  std::vector<std::string> set;  // "a.b=value"
  std::optional<std::string> sync;
  std::optional<std::string> split_batches;
  std::optional<std::string> local_steps;
  std::optional<std::string> exchange;
  bool exact = false;
  std::optional<std::string> code;
  std::string resume;  // Name of a run.
  bool json = false;
};
// Options that let other machines into a new run.
struct OpenArgs {
  OptionalValue open;  // "ADDRESS:PORT"
  std::optional<std::uint32_t> min_machines;
  std::string advertise;
  std::optional<std::string> trust;
};
struct TrainArgs : ConfigArgs, OpenArgs {
  std::string report;               // File for a copy of the report.
  std::optional<std::string> page;  // "HOST:PORT", or "off"
};
struct ScriptArgs : ConfigArgs {
  std::vector<std::string> script;       // The script's arguments follow its name.
  std::optional<std::uint32_t> workers;  // The default is one for each GPU, or one.
  std::optional<std::string> step_floor_ms;
  bool is_module = false;
  bool no_python = false;
  bool no_attach = false;
  std::optional<std::string> accept_difference;
  std::optional<std::string> page;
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
struct JoinArgs : ScriptArgs {
  std::string key;     // "ADDRESS:PORT/TOKEN", or "-"
  std::string listen;  // "[ADDRESS:]PORT"
  bool no_listen = false;
  std::string advertise;
};
struct CheckArgs : ConfigArgs {
  bool keys = false;  // Prints the table of keys instead.
};
struct ListArgs {
  std::string what;
  bool json = false;
};
struct RunsArgs {
  std::string dir = "runs";
  bool json = false;
};
struct StatusArgs : RunsArgs {
  std::string run;  // Empty for the latest run.
};
struct FetchArgs : StatusArgs {
  std::string on;
};
struct WatchArgs : StatusArgs {
  std::optional<std::string> page;
};
struct OwnerArgs : StatusArgs {
  std::string key;  // File with the owner's key.
};
struct RemoveArgs : OwnerArgs {
  std::string machine;
};
struct DoctorArgs {
  std::string key;  // Without "ADDRESS:PORT/TOKEN", only this machine is checked.
  std::string on;
  bool train = false;
  bool json = false;
};
struct ReportArgs : RunsArgs {
  std::vector<std::string> runs;
  std::string output = "report.html";
};

int cmd_train(const TrainArgs& args);
int cmd_run(const RunArgs& args);
int cmd_run_on(const RunArgs& args, const std::vector<std::string>& words);  // Words after "run".
int cmd_fetch(const FetchArgs& args);
int cmd_join(const JoinArgs& args);
int cmd_watch(const WatchArgs& args);
int cmd_status(const StatusArgs& args);
int cmd_doctor(const DoctorArgs& args);
int cmd_doctor_on(const DoctorArgs& args);
int cmd_stop(const OwnerArgs& args);
int cmd_remove(const RemoveArgs& args);
int cmd_revoke(const OwnerArgs& args);
int cmd_check(const CheckArgs& args);
int cmd_list(const ListArgs& args);
int cmd_runs(const RunsArgs& args);
int cmd_report(const ReportArgs& args);

}  // namespace paceline::cli
