// `paceline train` trains a C++ model.

#include <string>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/launch/console/output.h"
#include "paceline/launch/hosting.h"
#include "paceline/launch/load_config.h"
#include "paceline/launch/starting.h"

namespace paceline::cli {
namespace {

Status check_kind_of_config(const std::string& file) {
  if (file.ends_with(".py")) {
    return invalid("expected a TOML configuration, got a Python script",
                   cat("type: paceline run ", launch::quoted(file)), file);
  }
  if (file.ends_with(".csv") || file.ends_with(".gz") || file.ends_with(".npy")) {
    return invalid("expected a TOML configuration, got a data file",
                   cat("type: paceline train --data ", launch::quoted(file), " --target COLUMN"),
                   file);
  }
  return {};
}

Status check_training(const launch::TrainArgs& args) {
  const bool names_run = !args.resume.empty() && args.resume != "auto";
  if (args.config.empty() && !args.data && args.program.empty() && !names_run) {
    return invalid("CONFIG, --data or a worker program is required", "see: paceline train --help",
                   "train");
  }
  if (names_run && args.init_from) {
    return invalid("a resumed run has weights of its own", "leave out --init-from, or --resume",
                   "--init-from");
  }
  if (args.workers == 0U) return invalid("each machine needs a worker", "take 1 or more", "-np");
  if (auto ok = check_kind_of_config(args.config); !ok) return ok;
  return args.report.empty() ? Status{} : launch::check_writable(args.report);
}

// Returns the setting that cuts or repeats the spec's emulated speeds for that number of workers.
std::string step_floors_for(const store::RunSpec& spec, std::uint32_t workers) {
  constexpr std::uint32_t kMaxFloors = 10'000;  // The spec refuses more workers.
  const std::vector<double>& floors = spec.cluster.step_floor_ms;
  std::vector<std::string> texts;
  for (std::uint32_t i = 0; !floors.empty() && i < std::min(workers, kMaxFloors); ++i)
    texts.push_back(cat(floors[i % floors.size()]));
  return cat("cluster.step_floor_ms=[", join(texts), "]");
}

Result<store::RunSpec> spec_of_model(launch::RunArgs args, launch::Workers workers) {
  if (args.workers) {
    // load_config() reports what is wrong with the file.
    Result<store::RunSpec> written;
    if (!args.config.empty())
      written = launch::written_spec(args);
    else if (!args.resume.empty())
      written = launch::resumed_spec(args);
    if (written) args.set.insert(args.set.begin(), step_floors_for(*written, *args.workers));
    args.set.push_back(cat("cluster.workers=", *args.workers));
  }
  auto spec = launch::load_config(args, true, workers);
  if (!spec) return spec;
  return launch::check_worker_program(*spec).map([&] { return *spec; });
}

// Returns the spec before it is known which process begins the run, and from which checkpoint.
Result<store::RunSpec> preliminary_spec(launch::RunArgs args) {
  if (args.resume == "auto" || !args.config.empty()) args.resume.clear();
  // Only the machine that begins the run needs that model. Under SSH, that is this one.
  if (args.on.empty() || args.on == "ray") args.init_from = "";
  launch::add_settings(args, args.set);
  return spec_of_model(std::move(args), launch::Workers::MayGrow);
}

// A job's processes need these keys of the configuration before they have met.
std::vector<std::string> settings_to_meet(const store::RunSpec& spec) {
  std::vector<std::string> settings;
  for (const store::KeyDoc& key : store::config_keys(spec)) {
    for (const char* name :
         {"run.dir", "cluster.join_timeout", "cluster.lost_after", "cluster.trust"}) {
      if (key.key == name) settings.push_back(cat(name, "=", key.value));
    }
  }
  return settings;
}

// The run sends all other settings to a process that joins.
launch::ScriptArgs options_to_join(const store::RunSpec& spec, std::uint32_t workers) {
  launch::ScriptArgs args;
  if (!spec.data.path.empty()) args.data = spec.data.path;
  if (spec.data.has_target_file()) args.target = spec.data.target;
  if (!spec.data.validation_path.empty()) args.validation = spec.data.validation_path;
  if (!spec.data.validation_target.empty()) args.validation_target = spec.data.validation_target;
  args.program = launch::program_with_arguments(spec);
  args.set = settings_to_meet(spec);
  args.set.push_back(cat("cluster.servers=", spec.cluster.servers));
  args.set.push_back(step_floors_for(spec, workers));
  return args;
}

// A job may start again on other machines, so its cluster does not count.
std::string identity_of(store::RunSpec spec) {
  spec.cluster = {};
  spec.data.prepared.clear();
  return store::to_toml(spec) + launch::input_words(spec);
}

launch::Workload model_workload(const std::optional<store::RunSpec>& spec,
                                const launch::RunArgs& args, const launch::JobScheduler&) {
  const std::uint32_t workers =
      args.workers.value_or(spec.value_or(store::RunSpec{}).cluster.workers);
  return {.identity = spec ? identity_of(*spec) : "",
          .script = {.workers = workers},
          .joining = spec ? options_to_join(*spec, workers) : launch::ScriptArgs(args),
          .make_spec = spec_of_model};
}

Result<launch::Hosting> plan_training(launch::TrainArgs args, const launch::Session& session) {
  const auto scheduler = launch::find_job_scheduler();
  if (!scheduler) return fail(scheduler.error());
  std::optional<store::RunSpec> spec;
  if (scheduler->size > 1 || args.resume == "auto") {
    const auto loaded = preliminary_spec(args);
    // Without a shared folder, only another machine may have the resumed run.
    const bool needs_run = args.config.empty() && !args.resume.empty() && args.resume != "auto";
    if (!loaded && !(needs_run && scheduler->name == "torchrun")) return fail(loaded.error());
    if (loaded) spec = *loaded;
  }
  if (spec) {
    if (launch::names_key(args, "cluster.workers")) args.workers = spec->cluster.workers;
    std::ranges::copy(settings_to_meet(*spec), std::back_inserter(args.set));
  }
  auto hosting =
      launch::plan_start(args, *scheduler, std::bind_front(model_workload, spec), session);
  if (!hosting) return hosting;
  hosting->report = args.report;
  hosting->json = args.json;
  return hosting;
}

}  // namespace

int cmd_train(const launch::TrainArgs& args, const std::vector<std::string>& words) {
  if (auto ok = check_training(args).and_then([&] { return check_ssh_options(args); }); !ok)
    return launch::report_error(ok.error(), args.json);
  if (args.on.empty()) return launch::host_run(std::bind_front(plan_training, args), args.json);
  const auto spec = preliminary_spec(args);
  return spec ? cmd_train_on(args, *spec, words) : launch::report_error(spec.error(), args.json);
}

}  // namespace paceline::cli
