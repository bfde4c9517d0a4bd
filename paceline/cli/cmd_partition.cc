// `paceline partition` writes a prepared data set in partitions, and prints which host needs which
// files.

#include <algorithm>
#include <numeric>
#include <string>
#include <vector>

#include <nlohmann/json.hpp>

#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/coding/partition_groups.h"
#include "paceline/coding/registry.h"
#include "paceline/launch/console/output.h"
#include "paceline/launch/console/terminal.h"
#include "paceline/launch/load_config.h"
#include "paceline/launch/own_data.h"
#include "paceline/launch/python.h"
#include "paceline/trainers/prepared/part_files.h"

namespace paceline::cli {
namespace {

// ---- the options ----

bool wants_only_the_plan(const PartitionArgs& args) {
  return args.files.size() == 1 && args.out.empty() && trainers::is_prepared(args.files.front());
}

std::uint32_t stragglers_of(const PartitionArgs& args) {
  return args.stragglers.value_or(args.hosts == 1U ? 0 : 1);
}

Status check_plan_options(const PartitionArgs& args) {
  const std::uint32_t hosts = args.hosts.value_or(coding::kMaxWorkers);
  if (hosts == 0 || hosts > coding::kMaxWorkers) {
    return invalid(cat("expected 1 to ", coding::kMaxWorkers, " hosts, got ", hosts),
                   "choose a number in that range", "--hosts");
  }
  if (stragglers_of(args) < hosts) return {};
  return invalid("the stragglers must be fewer than the hosts", cat("take at most ", hosts - 1),
                 "--stragglers");
}

Result<store::RunSpec> spec_of_files(const PartitionArgs& args) {
  for (const std::string& setting : args.set) {
    const auto parsed = store::parse_override(setting);
    if (!parsed) return fail(parsed.error());
    const std::string& key = parsed->key;
    const bool is_derived = key == "data.path" || key == "data.partitions";
    if (key == "run.dir" || key == "run.seed" || (key.starts_with("data.") && !is_derived))
      continue;
    return invalid("this key does not change the partitions", "leave it out", parsed->option);
  }
  store::RunSpec spec;
  spec.train.samples = 1;  // A spec without a budget would be refused.
  spec.run.seed = args.seed.value_or(spec.run.seed);
  spec.data.path = args.files.front();
  spec.data.name = trainers::kind_of_files(spec.data.path, false);
  return launch::apply_options(spec, args);
}

Result<trainers::Partitioning> partitioning_of(const PartitionArgs& args,
                                               const store::RunSpec& spec) {
  constexpr std::uint64_t kMaxValidation = 20'000;  // Each host gets a copy.
  if (args.by_file && args.partitions) {
    return invalid("--by-file makes one partition of each file",
                   "leave out --partitions, or --by-file", "--partitions");
  }
  if (!args.by_file && !args.partitions && !args.hosts) {
    return invalid("the number of partitions is missing", "add --partitions N, or --by-file",
                   "partition");
  }
  trainers::Partitioning partitioning{args.files, args.partitions ? args.partitions : args.hosts};
  if (args.by_file) partitioning.shuffled.reset();
  if (!args.validation && !launch::names_key(args, "data.validation") &&
      spec.data.validation_path.empty())
    partitioning.max_validation = kMaxValidation;
  return partitioning;
}

Result<trainers::Manifest> write_partitions(const PartitionArgs& args, const store::RunSpec& spec) {
  if (args.out.empty())
    return invalid("the partitions need a folder", "add --out FOLDER", "partition");
  auto manifest = partitioning_of(args, spec).and_then([&](const auto& partitioning) {
    return launch::partition_own_data(spec, partitioning, args.out);
  });
  if (manifest) launch::notify(launch::preparation_report(spec.data, *manifest).front());
  return manifest;
}

Result<trainers::Manifest> read_partitions(const PartitionArgs& args, const store::RunSpec& spec) {
  const bool has_options = args.partitions || args.by_file || args.seed || args.init_from;
  if (!has_options && launch::own_data_keys(spec.data).empty())
    return trainers::read_manifest(args.files.front());
  return invalid("this data is prepared already",
                 "give only --hosts and --stragglers, or name the original files",
                 args.files.front());
}

// ---- the plan ----

struct HostFiles {
  std::vector<std::uint32_t> partitions;
  std::vector<std::string> files;
  std::uint64_t bytes = 0;  // Without the manifest.
};

struct Placement {
  std::string folder;
  std::uint32_t stragglers = 0;
  std::vector<HostFiles> hosts;
};

// Returns the number of groups for a plan without --hosts. Equal shares are best.
std::uint32_t usual_groups(std::size_t partitions) {
  constexpr std::uint32_t kMaxGroups = 4;
  for (std::uint32_t groups = kMaxGroups; groups > 1; --groups) {
    if (partitions % groups == 0) return groups;
  }
  return partitions == 1 ? 1 : kMaxGroups;
}

HostFiles files_of(const trainers::Manifest& manifest,
                   const std::vector<std::uint32_t>& partitions) {
  HostFiles host{partitions, {trainers::manifest_file({}).string()}};
  const auto add = [&](const trainers::Part& part) {
    host.files.insert(host.files.end(), {part.inputs_file(), part.targets_file()});
    host.bytes += trainers::bytes_of(part, manifest.schema);
  };
  add(manifest.validation);
  for (const std::uint32_t index : partitions) add(manifest.partitions[index]);
  return host;
}

Placement place(const PartitionArgs& args, const trainers::Manifest& manifest) {
  Placement plan{args.out.empty() ? args.files.front() : args.out, stragglers_of(args), {}};
  std::vector<std::uint32_t> all(manifest.partitions.size());
  std::iota(all.begin(), all.end(), 0);
  const std::uint32_t usual_hosts = usual_groups(all.size()) * (plan.stragglers + 1);
  plan.hosts.resize(args.hosts.value_or(std::min(usual_hosts, coding::kMaxWorkers)));
  const std::vector holdings(plan.hosts.size(), all);
  const auto groups =
      coding::group_by_partitions(manifest.partition_sizes(), holdings, plan.stragglers);
  for (const coding::PartitionGroup& group : groups) {
    for (const auto host : group.workers) plan.hosts[host] = files_of(manifest, group.partitions);
  }
  // A host that no group needs is a spare, with a copy of one group's partitions.
  for (std::size_t host = 0; host < plan.hosts.size(); ++host) {
    if (plan.hosts[host].files.empty())
      plan.hosts[host] = files_of(manifest, groups[host % groups.size()].partitions);
  }
  return plan;
}

// Returns a shell's pattern, such as "partition-{0,1}-*.npy" or "partition-{0..5}-*.npy".
std::string pattern_of(const std::vector<std::uint32_t>& partitions) {
  if (partitions.size() == 1) return cat("partition-", partitions.front(), "-*.npy");
  if (partitions.size() > 2 && partitions.back() - partitions.front() + 1 == partitions.size())
    return cat("partition-{", partitions.front(), "..", partitions.back(), "}-*.npy");
  return cat("partition-{", join_each(partitions, ","), "}-*.npy");
}

std::string table_of(const Placement& plan) {
  std::string text = "  host  size      partitions\n";
  for (std::size_t host = 0; host < plan.hosts.size(); ++host) {
    const std::string size = bytes_text(static_cast<double>(plan.hosts[host].bytes));
    text += cat(padded(cat("  ", host), 8), padded(size, 10),
                pattern_of(plan.hosts[host].partitions), "\n");
  }
  return text;
}

std::string commands_of(const Placement& plan) {
  const std::size_t hosts = plan.hosts.size();
  const std::string data = cat("--data ", launch::quoted(plan.folder));
  const std::string code = plan.stragglers == 0 ? "" : cat(" --code frc:s=", plan.stragglers);
  if (hosts == 1) return cat("To train, type:\n  paceline train ", data, "\n");
  const std::string train = cat("paceline train ", data, code, " -np 1 --min-machines ", hosts);
  const std::string others = hosts == 2   ? "HOST1"
                             : hosts == 3 ? "HOST1,HOST2"
                                          : cat("HOST1,...,HOST", hosts - 1);
  return cat("To send the files over SSH and train, with this machine as host 0, type:\n  ", train,
             " --on ", others, "\nOr copy the files yourself. Then type on host 0:\n  ", train,
             " --open\nand on each other host:\n  paceline join ADDRESS:PORT/TOKEN ", data, "\n");
}

// Hosts without a majority can admit no host, so they could not wait for a lost partition.
void warn_of_a_large_group(const Placement& plan) {
  const std::size_t hosts = plan.hosts.size();
  const auto is_half = [&](const HostFiles& host) {
    const auto group = static_cast<std::size_t>(
        std::ranges::count(plan.hosts, host.partitions, &HostFiles::partitions));
    return group < hosts && 2 * group >= hosts;
  };
  if (hosts <= 2 || std::ranges::none_of(plan.hosts, is_half)) return;
  launch::notify(
      "half of these hosts have the same partitions. If they all fail and the leader is among "
      "them, the others have no majority, and you must resume the run. With `paceline train "
      "--trust owner`, the run waits "
      "for them instead, but it needs host 0");
}

std::string plan_text(const trainers::Manifest& manifest, const Placement& plan) {
  std::uint64_t bytes = 0;
  for (const trainers::Part& part : manifest.partitions)
    bytes += trainers::bytes_of(part, manifest.schema);
  return cat(plan.folder, " has ", counted(manifest.partitions.size(), "partition"), " with ",
             counted(manifest.training_set().rows, "training sample"), " (",
             bytes_text(static_cast<double>(bytes)), ").\n\nWith ",
             counted(plan.hosts.size(), "host"), " and ", counted(plan.stragglers, "straggler"),
             ", each host needs manifest.json, validation-*.npy and:\n", table_of(plan), "\n",
             commands_of(plan));
}

nlohmann::ordered_json plan_json(const trainers::Manifest& manifest, const Placement& plan) {
  auto hosts = nlohmann::ordered_json::array();
  for (const HostFiles& host : plan.hosts)
    hosts.push_back(
        {{"partitions", host.partitions}, {"files", host.files}, {"bytes", host.bytes}});
  return {{"folder", plan.folder},
          {"partition_samples", manifest.partition_sizes()},
          {"validation_samples", manifest.validation.rows},
          {"stragglers", plan.stragglers},
          {"hosts", std::move(hosts)}};
}

}  // namespace

int cmd_partition(const PartitionArgs& args) {
  const auto spec = check_plan_options(args).and_then([&] { return spec_of_files(args); });
  if (!spec) return launch::report_error(spec.error(), args.json);
  const auto manifest =
      wants_only_the_plan(args) ? read_partitions(args, *spec) : write_partitions(args, *spec);
  if (!manifest) return launch::report_error(manifest.error(), args.json);
  const Placement plan = place(args, *manifest);
  warn_of_a_large_group(plan);
  if (args.json) {
    launch::print_json(plan_json(*manifest, plan));
  } else {
    launch::print(plan_text(*manifest, plan));
  }
  return 0;
}

}  // namespace paceline::cli
