// The `advise` command says which policy suits a cluster, and why.

#include <chrono>
#include <cmath>
#include <string>
#include <utility>
#include <vector>

#include <nlohmann/json.hpp>

#include "paceline/base/text.h"
#include "paceline/cli/output.h"
#include "paceline/cli/python.h"
#include "paceline/lab/advise.h"
#include "paceline/lab/commands.h"
#include "paceline/lab/comparison_report.h"
#include "paceline/lab/laboratory.h"
#include "paceline/lab/run_counter.h"
#include "paceline/report/table.h"
#include "paceline/store/run_folder.h"

namespace paceline::lab {
namespace {

using Json = nlohmann::ordered_json;
using report::Table;

constexpr double kLongest = 1e6;  // seconds

struct Advised : Advice {
  std::uint32_t configured = 0;  // workers of the configuration
};

Result<Advised> advised(const AdviseArgs& args, const Laboratory& laboratory) {
  std::vector<std::string> policies;
  if (!args.compare.empty()) {
    auto given = split_candidates(args.compare);
    if (!given) {
      Error error = given.error();
      error.where = "--compare";
      return fail(std::move(error));
    }
    policies = std::move(*given);
  }
  if (args.target && !(*args.target > 0 && *args.target <= 1)) {
    return fail(Code::InvalidArgument, cat("an accuracy of ", *args.target), "above 0, at most 1",
                "--target");
  }
  const double within = args.within.value_or(120);
  if (!(within > 0 && within <= kLongest)) {
    return fail(Code::InvalidArgument, cat(within, " seconds"), cat("above 0, at most ", kLongest),
                "--within");
  }
  auto experiment = make_experiment(args, laboratory, /*always_trains=*/true);
  if (!experiment) return fail(experiment.error());
  for (const std::string& policy : policies) experiment->candidates.push_back({.policy = policy});
  complete_for_advice(*experiment, args.train);
  if (args.target) experiment->training->run.evaluation.target_accuracy = args.target;
  experiment->history = !args.report.empty();
  if (!args.report.empty()) {
    if (auto ok = check_writable(args.report); !ok) return fail(ok.error());
  }
  RunCounter counter(std::nullopt);
  experiment->progress = [&](double runs) { counter.add(runs); };
  const auto deadline = std::chrono::steady_clock::now() + std::chrono::duration<double>(within);
  auto advice = advise(*experiment, machine_of(args.jobs),
                       [deadline] { return std::chrono::steady_clock::now() >= deadline; });
  if (!advice) return fail(advice.error());
  if (!args.report.empty()) {
    const std::string html = comparison_html(advice->comparison);
    if (auto ok = store::write_file(args.report, html); !ok) return fail(ok.error());
  }
  return Advised{std::move(*advice), experiment->training->run.workers};
}

constexpr std::string_view kLocal = "local_steps=";

// Returns the command-line options that select the policy.
std::string options_of(const std::string& policy) {
  if (is_code(policy)) return cat("--sync bsp --code '", policy, "'");
  const std::size_t local = policy.find(kLocal);
  const bool has_steps = local != std::string::npos;
  return cat(is_split(policy) ? "--split-batches on"
                              : cat("--sync ", policy.substr(0, has_steps ? local - 1 : local)),
             has_steps ? cat(" --local-steps ", policy.substr(local + kLocal.size())) : "");
}

// These settings turn the configuration into the simulated one.
std::string settings_of(const AdviseArgs& args, const Advised& advice) {
  if (args.train.config.empty()) return "";
  std::vector<std::string> settings = args.train.set;
  if (advice.configured != advice.comparison.workers) {
    settings.push_back(cat("cluster.workers=", advice.comparison.workers));
    settings.emplace_back("cluster.step_floor_ms=[]");  // The list has one entry for each worker.
  }
  std::string text;
  for (const std::string& each : settings) text += cat(" --set ", cli::quoted(each));
  return text;
}

std::string command_of(const AdviseArgs& args, const Advised& advice) {
  if (advice.is_too_short) {
    const std::string cluster = !args.cluster.empty()
                                    ? cat(" --cluster ", cli::quoted(args.cluster))
                                : args.workers ? cat(" --workers ", *args.workers)
                                               : "";
    return cat("paceline advise", cluster, " --train CONFIG.toml");
  }
  const std::string config = args.train.config.empty() ? "CONFIG.toml" : args.train.config;
  const std::string& policy = advice.ranking.front().policy;
  if (!advice.has_several_machines || is_code(policy)) {
    return cat("paceline train ", cli::quoted(config), " ", options_of(policy),
               settings_of(args, advice));
  }
  if (is_split(policy)) return "paceline run --open SCRIPT.py";  // It splits batches by default.
  // Without --local-steps, `run` would choose the number itself.
  const bool has_steps = policy.find(kLocal) != std::string::npos;
  return cat("paceline run --open ", options_of(policy), has_steps ? "" : " --local-steps 1",
             " SCRIPT.py");
}

std::string advice_table(const Advice& advice) {
  using Align = Table::Align;
  Table table({{"policy"},
               {cat("s to ", fixed(advice.target, 3)), Align::Right},
               {"of the first's", Align::Right},
               {"95 % interval", Align::Right},
               {"seeds", Align::Right},
               {"accuracy", Align::Right},
               {"samples/s", Align::Right},
               {"waiting", Align::Right},
               {"staleness p95", Align::Right}});
  for (const Ranked& each : advice.ranking) {
    const bool reached = each.reached > 0;
    const bool measured = each.test_accuracy.has_value();
    table.add({each.policy,
               reached    ? fixed(each.seconds, 1)
               : measured ? "never"
                          : "never measured",
               reached ? fixed(each.relative, 2) : "",
               reached && std::isfinite(each.relative_high)
                   ? cat(fixed(each.relative_low, 2), " to ", fixed(each.relative_high, 2))
                   : "",
               each.reached == each.seeds ? cat(each.seeds) : cat(each.reached, " of ", each.seeds),
               measured ? fixed(*each.test_accuracy, 4) : "", fixed(each.samples_per_second, 1),
               cat(fixed(100 * each.wait_share, 1), " %"), cat(each.staleness_p95)});
  }
  return table.text();
}

}  // namespace

int cmd_advise(const AdviseArgs& args, const Laboratory& laboratory) {
  const auto advice = advised(args, laboratory);
  if (!advice) return report_error(advice.error(), args.json);
  const std::string command = command_of(args, *advice);
  if (args.json) {
    Json json = to_json(*advice);
    json["command"] = command;
    json["failed"] = failed_json(advice->failed);
    json["report"] = args.report.empty() ? Json() : Json(args.report);
    print_json(json);
    return 0;
  }
  const bool is_advice = advice->certainty != Certainty::None;
  if (is_advice) print(cat("Type: ", command, "\n"));
  print(cat(advice->gain, "\n", advice->why, "\n", advice->how_sure, "\n"));
  print(cat("\n", advice_table(*advice)));
  print(failed_text(advice->failed));
  if (!args.report.empty()) print(cat("\nreport: ", args.report, "\n"));
  return 0;
}

}  // namespace paceline::lab
