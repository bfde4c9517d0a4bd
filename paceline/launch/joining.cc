#include "paceline/launch/joining.h"

#include <algorithm>
#include <chrono>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/launch/console/terminal.h"
#include "paceline/launch/load_config.h"
#include "paceline/launch/own_data.h"
#include "paceline/launch/partitions.h"
#include "paceline/launch/resuming.h"

namespace paceline::launch {
namespace {

using runtime::Admission;

Result<Admission> ask_each_address(const Joining& joining) {
  const auto keys = joining.find();
  if (!keys) return fail(keys.error());
  std::optional<Error> first;  // The first address is the most likely one.
  for (const net::JoinToken& key : *keys) {
    auto admission = runtime::ask_to_join(key, joining.application);
    if (admission || admission.error().code == Code::InvalidArgument) return admission;
    if (!first) first = admission.error();
  }
  return fail(first.value_or(Error{Code::NotFound, "there is no run"}));
}

// Asks until the run answers, or the time is up.
Result<Admission> await_admission(const Joining& joining, double seconds, int supervisor) {
  const auto began = std::chrono::steady_clock::now();
  std::set<std::string> told;
  while (true) {
    auto admission = ask_each_address(joining);
    if (admission) return admission;
    const Error& error = admission.error();
    const bool is_final = error.code == Code::InvalidArgument || error.code == Code::Cancelled ||
                          (error.code == Code::Refused && joining.is_token_typed);
    if (is_final || seconds == 0) return admission;
    const double waited = to_seconds(std::chrono::steady_clock::now() - began);
    if (waited >= seconds) {
      return fail(error.code,
                  cat("this machine has waited ", fixed(waited, 0), " s for the run: ", error.what),
                  cat(error.fix, error.fix.empty() ? "" : "; ",
                      "to wait longer, add --set cluster.join_timeout=SECONDS"));
    }
    if (told.insert(error.what).second) {
      notify(cat("waiting up to ", fixed(seconds - waited, 0),
                 " s for the run to begin: ", error.what));
      // Waiting may never help if the run cannot be reached.
      if (joining.is_token_typed && !error.fix.empty()) notify(error.fix);
    }
    if (!pause_unless_stopped(supervisor)) {
      return fail(Code::Cancelled, "stopped while this machine waited for the run");
    }
  }
}

// This machine may lead later, or hold a shard. With settings of its own it would then change the
// training, or break the rules of the elections.
Status check_own_settings(const store::RunSpec& own, const store::RunSpec& run,
                          const ConfigArgs& args) {
  static const std::vector<std::string> kOwnKeys{"run.dir",
                                                 "model.program",
                                                 "data.path",
                                                 "cluster.step_floor_ms",
                                                 "cluster.accept_difference",
                                                 "cluster.join_timeout",
                                                 "cluster.hang_after"};
  const std::vector<store::KeyDoc> of_run = store::config_keys(run);
  const std::vector<store::DataPath> paths = store::data_paths(run.data);
  auto wanted = of_run.begin();
  for (const store::KeyDoc& key : store::config_keys(own)) {
    const std::string& value = wanted++->value;
    if (key.value == value || !names_key(args, key.key)) continue;
    if (std::ranges::count(paths, key.key, &store::DataPath::key) > 0) continue;
    if (std::ranges::find(kOwnKeys, key.key) != kOwnKeys.end()) continue;
    return invalid(
        cat("the run has decided this for all machines", value.empty() ? "" : ": ", value),
        cat("a machine that joins may set ", join(kOwnKeys)), cat("--set ", key.key));
  }
  return {};
}

// Returns the run's spec for this machine. It keeps no program, path or address of the run, because
// another machine must not choose what this machine runs, reads, writes or opens.
Result<store::RunSpec> own_spec(const std::string& of_run, ScriptArgs args, const Script& script) {
  const auto run = store::parse_run_spec(of_run, "the run's configuration");
  if (!run) return run;
  auto spec = run;
  if (spec->cluster.servers > cluster::kMaxServerHosts && !names_key(args, "cluster.servers")) {
    return invalid(cat("the run may start ", spec->cluster.servers, " servers on this machine"),
                   cat("allow that with --set cluster.servers=", spec->cluster.servers));
  }
  const bool has_program = !spec->is_script() && !spec->model.program.empty();
  if (has_program && !names_key(args, "model.program")) {
    return invalid(cat("the workers of this run are a program of its owner, ", spec->model.program),
                   "name your copy last: -- PROGRAM ARGS", "model.program");
  }
  drop_programs_and_paths(*spec);
  spec->model = {.name = spec->model.name};
  spec->cluster.step_floor_ms.clear();
  // The run has decided these.
  args.sync = args.split_batches = args.code = args.compression = args.exchange = std::nullopt;
  args.max_steps = std::nullopt;
  args.exact = args.merge = args.main_first = args.torchrun_env = false;
  spec = on_this_host(std::move(*spec), args, script);
  if (!spec) return spec;
  if (const Status fits = check_own_settings(*spec, *run, args); !fits) return fail(fits.error());
  spec->cluster.workers = script.workers;  // As granted by the run.
  if (spec->is_script()) return spec;
  // If this host leads before the run has a model, it must know that random weights would be wrong.
  spec->model.init_from = run->model.init_from.empty() ? "" : "(on the first machine)";
  if (!spec->data.is_builtin() && !has_program) {
    if (const std::string_view key = unnamed_data_key(*run, args); !key.empty()) {
      return invalid("this machine needs its own copy of the run's data",
                     cat("name it. The run has ", input_words(*run)), std::string(key));
    }
    if (spec->data.partitions > 1 && !trainers::is_prepared(spec->data.path)) {
      return invalid(
          "the run trains on partitions, and this path has none",
          "give --data a folder with the run's manifest.json and this machine's partitions",
          spec->data.path);
    }
    const auto prepared = prepare_with_progress(*spec);
    if (!prepared) return fail(prepared.error());
    use_prepared_folder(*spec, prepared->folder.string());
    if (auto ok = check_holdings(*spec, Workers::MayGrow); !ok) return fail(ok.error());
  }
  return check_worker_program(*spec).and_then([&] { return check_data(*spec); }).and_then([&] {
    return spec;
  });
}

}  // namespace

Result<Hosting> join_run(Joining joining, const ScriptArgs& args, const Script& script,
                         const Session& session) {
  if (script.workers == 0) {
    return invalid("only the first machine may have 0 workers", "use 1 or more", "-np");
  }
  joining.application.workers = script.workers;
  joining.application.script_sha256 = script.sha256;
  if (!joining.application.is_secondary)
    joining.application.find_checkpoints = std::bind_front(find_own_checkpoints, runs_folder(args));
  Status fits;  // The admission's error has another code.
  joining.application.check_config = [&](const std::string& of_run) {
    return fits = own_spec(of_run, args, script).map([](const store::RunSpec&) {});
  };
  const double seconds = with_own_setting(args, "cluster.join_timeout").cluster.join_timeout;
  auto admission = await_admission(joining, seconds, session.supervisor);
  if (!admission) return fail(fits ? admission.error() : fits.error());
  auto config = own_spec(admission->config, args, script);
  if (!config) return fail(config.error());
  return Hosting{.config = std::move(*config),
                 .admission = std::move(*admission),
                 .script = script_words(args)};
}

}  // namespace paceline::launch
