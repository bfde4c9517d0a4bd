#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "paceline/launch/arguments.h"
#include "paceline/store/run_spec.h"

// Each command of `paceline` is a function from its options to the exit code. main.cc declares the
// options.
namespace paceline::cli {

struct CheckArgs : launch::ConfigArgs {
  bool keys = false;  // Prints the table of keys instead.
};
struct PartitionArgs : launch::ConfigArgs {
  std::vector<std::string> files;  // The user's files, or one folder of partitions.
  std::string out;
  std::optional<std::uint32_t> partitions;
  bool by_file = false;
  std::optional<std::uint64_t> seed;
  std::optional<std::uint32_t> hosts;
  std::optional<std::uint32_t> stragglers;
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
struct PredictArgs : StatusArgs {
  std::string file;
  bool probabilities = false;
  std::vector<std::string> set;
};
struct FetchArgs : StatusArgs {
  std::string on;
};
struct WatchArgs : StatusArgs {
  std::optional<std::string> dashboard;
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
struct DemoArgs {
  std::string data;  // A folder, or "generated".
  std::optional<std::uint32_t> images;
  std::uint32_t epochs = 1;
  std::optional<std::uint32_t> step_floor_ms;
  bool json = false;
};
struct ReportArgs : RunsArgs {
  std::vector<std::string> runs;
  std::string output = "report.html";
};

// Refuses the options for SSH, unless --on names hosts.
Status check_ssh_options(const launch::RunArgs& args);

// `words` follow the command's name.
int cmd_train(const launch::TrainArgs& args, const std::vector<std::string>& words);
int cmd_train_on(const launch::TrainArgs& args, const store::RunSpec& spec,
                 const std::vector<std::string>& words);
int cmd_run(const launch::RunArgs& args);
int cmd_run_on(launch::RunArgs args, const std::vector<std::string>& words);
int cmd_predict(const PredictArgs& args);
int cmd_partition(const PartitionArgs& args);
int cmd_fetch(const FetchArgs& args);
int cmd_join(const launch::JoinArgs& args);
int cmd_demo(const DemoArgs& args);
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
