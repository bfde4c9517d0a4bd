// `paceline run` trains a PyTorch script.

#include <cstdint>
#include <limits>
#include <optional>

#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/launch/environment.h"
#include "paceline/launch/load_config.h"
#include "paceline/launch/starting.h"
#include "paceline/runtime/child/run_process.h"

namespace paceline::cli {
namespace {

// Returns the spec of the run that --resume names, if any.
Result<std::optional<store::RunSpec>> saved_spec(const launch::RunArgs& args) {
  if (args.resume.empty()) return std::nullopt;
  auto saved = launch::resumed_spec(args);
  if (!saved) return fail(saved.error());
  if (!saved->is_script()) {
    return invalid(cat(saved->run.resume, " trains no script"),
                   cat("type: paceline train --resume ", args.resume), "--resume");
  }
  saved->cluster.min_machines = 1;  // It held for the earlier start only.
  return *saved;
}

// The drawn seed is not `run.seed`. That one also orders partitioned data and seeds a code's parts,
// so a script with a seed of its own could not repeat its run.
Result<store::RunSpec> new_spec(const launch::RunArgs& args) {
  store::RunSpec spec = store::script_defaults();
  if (launch::names_key(args, "run.seed")) return spec;
  if (const std::string text = launch::variable(launch::kSeedVariable); !text.empty()) {
    const std::optional<std::uint64_t> seed = parse_uint(text);
    if (!seed)
      return invalid(cat("expected an integer, got '", text, "'"), "", launch::kSeedVariable);
    spec.run.seed = *seed;
    return spec;
  }
  constexpr std::uint64_t kMaxSeed = std::numeric_limits<std::int32_t>::max();
  spec.run.script_seed = static_cast<std::uint32_t>(1 + runtime::draw_process_id() % kMaxSeed);
  return spec;
}

Result<store::RunSpec> spec_of_script(const launch::RunArgs& args, const launch::Script& script) {
  const auto saved = saved_spec(args);
  if (!saved) return fail(saved.error());
  const std::optional<store::RunSpec>& before = *saved;
  const Result<store::RunSpec> start = before ? *before : new_spec(args);
  if (!start) return fail(start.error());
  auto config = launch::on_this_host(*start, args, script);
  if (!config) return fail(config.error());
  // Each engine saves the optimizer's state in its own format.
  if (before && before->engine() != config->engine()) {
    return invalid(cat(before->run.resume, " trained ",
                       before->is_lockstep() ? "in lockstep" : "on the parameter server",
                       ", and a resumed run keeps its engine"),
                   "leave out --sync and --code", "--resume");
  }
  return config;
}

Result<launch::Workload> script_workload(launch::RunArgs args,
                                         const launch::JobScheduler& scheduler) {
  // A process that may join does not read a resumed run. It knows only the options.
  const bool may_join = scheduler.rank > 0 || args.resume == "auto";
  const auto saved = may_join ? std::nullopt : saved_spec(args);
  if (!saved) return fail(saved.error());
  if (*saved && !args.workers && (launch::invites_hosts(args) || (*saved)->cluster.workers > 0))
    args.workers = (*saved)->cluster.workers;
  const auto script = launch::find_script(args);
  if (!script) return fail(script.error());
  if (may_join) {
    const auto config = launch::on_this_host(store::script_defaults(), args, *script);
    if (!config) return fail(config.error());
  }
  const auto make_spec = [script](const launch::RunArgs& first, launch::Workers) {
    return spec_of_script(first, *script);
  };
  return launch::Workload{launch::script_words(args), *script, args, make_spec};
}

Result<launch::Hosting> plan_script(const launch::RunArgs& args, const launch::Session& session) {
  const auto scheduler = launch::find_job_scheduler();
  if (!scheduler) return fail(scheduler.error());
  return launch::plan_start(args, *scheduler, script_workload, session);
}

}  // namespace

int cmd_run(const launch::RunArgs& args) {
  return launch::host_run(std::bind_front(plan_script, args));
}

}  // namespace paceline::cli
