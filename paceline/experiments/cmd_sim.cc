// The `sim` command runs the same cluster under several policies, in virtual time.

#include <algorithm>
#include <cctype>
#include <filesystem>
#include <fstream>
#include <string>
#include <utility>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/experiments/commands.h"
#include "paceline/experiments/compare_json.h"
#include "paceline/experiments/run_counter.h"
#include "paceline/experiments/setup.h"
#include "paceline/experiments/sim_observer.h"
#include "paceline/experiments/winner.h"
#include "paceline/launch/console/output.h"
#include "paceline/monitoring/dashboard/dashboard.h"
#include "paceline/monitoring/report/report.h"
#include "paceline/monitoring/report/table.h"

namespace paceline::experiments {
namespace {

namespace fs = std::filesystem;
using monitoring::Json;
using monitoring::Table;

// Returns `file`, or one file per policy if there are several: d.bsp.jsonl, d.ssp_3.jsonl.
std::vector<std::string> decision_files(const std::string& file,
                                        const std::vector<std::string>& policies) {
  if (file.empty()) return {};
  if (policies.size() == 1) return {file};
  const fs::path path(file);
  std::vector<std::string> files;
  for (std::string word : policies) {
    std::ranges::replace_if(
        word, [](unsigned char c) { return std::isalnum(c) == 0; }, '_');
    const std::string name = cat(path.stem().string(), ".", word, path.extension().string());
    files.push_back((path.parent_path() / name).string());
  }
  return files;
}

// ---- the report ----

std::string seeds_text(const Comparison& comparison) {
  if (comparison.seeds == 1) return cat("seed ", comparison.first_seed);
  return cat("seeds ", comparison.first_seed, " to ", comparison.first_seed + comparison.seeds - 1);
}

// The figures are means over the seeds. The curves and timelines are those of the first seed.
std::string comparison_html(const Comparison& comparison) {
  std::vector<monitoring::ReportRun> runs;
  for (const PolicyOutcome& policy : comparison.policies)
    runs.push_back({summary_of(comparison, policy), {}, policy.history, policy.policy});
  Json data = monitoring::page_data(runs);
  if (const auto winner = winner_of(comparison)) data["description"] = winner->text;
  if (comparison.seeds > 1) {
    data["seeds"] = {{"means", cat("means of ", seeds_text(comparison))},
                     {"details", cat("seed ", comparison.first_seed)}};
  }
  for (const FailedPolicy& each : comparison.failed) {
    data["problems"].push_back(cat("No metrics of ", each.policy, ": ", to_string(each.error)));
  }
  if (comparison.workers > kRecordedWorkers) {
    data["problems"].push_back(cat("The dashboard shows the first ", kRecordedWorkers, " of ",
                                   comparison.workers, " workers. Its totals count all."));
  }
  return monitoring::report_html(data);
}

// ---- the table ----

std::string with_spread(const Spread& spread, int digits) {
  if (spread.count == 0) return "-";
  std::string text = fixed(spread.mean, digits);
  if (spread.count > 1) {
    text += cat(" (", fixed(spread.low, digits), " to ", fixed(spread.high, digits), ")");
  }
  return text;
}

std::string staleness_text(const PolicyOutcome& policy) {
  const auto mean = [&](double share) {
    return fixed(spread_of(policy, staleness_quantile(share)).mean, 0);
  };
  return cat(mean(0.5), " / ", mean(0.95), " / ", mean(1));
}

std::string target_text(const PolicyOutcome& policy) {
  const Spread spread = spread_of(policy, &Outcome::seconds_to_target);
  // Without a measured accuracy, the target was neither reached nor missed.
  const bool was_measured = spread_of(policy, &Outcome::test_accuracy).count > 0;
  if (spread.count == 0) return was_measured ? "never" : "never measured";
  std::string text = with_spread(spread, 1);
  if (spread.count < policy.outcomes.size()) {
    text += cat(", ", spread.count, " of ", policy.outcomes.size());
  }
  return text;
}

std::string table_of(const Comparison& comparison) {
  using Align = Table::Align;
  std::vector<Table::Column> columns{{"policy"},
                                     {comparison.trained ? "samples/s" : "batches/s", Align::Right},
                                     {"time (s)", Align::Right},
                                     {"waiting", Align::Right},
                                     {"staleness p50/p95/max", Align::Right},
                                     {"barriers", Align::Right},
                                     {"queue (ms)", Align::Right},
                                     {"traffic", Align::Right}};
  const bool are_local = std::ranges::any_of(comparison.policies, [&](const PolicyOutcome& policy) {
    return spread_of(policy, &Outcome::local_steps).high > 1;
  });
  if (are_local) columns.push_back({"local steps", Align::Right});
  if (comparison.trained) {
    columns.push_back({"test accuracy", Align::Right});
    if (comparison.target_accuracy) {
      columns.push_back({cat("time to ", *comparison.target_accuracy, " (s)"), Align::Right});
    }
  }
  const bool are_validated =
      std::ranges::any_of(comparison.policies, [](const PolicyOutcome& policy) {
        return spread_of(policy, &Outcome::validation_accuracy).count > 0;
      });
  if (are_validated) columns.push_back({"validation", Align::Right});
  Table table(std::move(columns));
  for (const PolicyOutcome& policy : comparison.policies) {
    const auto mean = [&](const auto& figure) { return spread_of(policy, figure).mean; };
    std::vector<std::string> cells{
        policy.policy,
        with_spread(throughput_of(policy), 3),
        fixed(mean(&Outcome::seconds), 1),
        cat(with_spread(spread_of(policy, [](const Outcome& o) { return 100 * o.wait_share_mean; }),
                        1),
            "%"),
        staleness_text(policy),
        fixed(mean(&Outcome::barriers), 0),
        fixed(1e3 * mean(&Outcome::server_queue_seconds), 2),
        bytes_text(mean(&Outcome::pushed_bytes) + mean(&Outcome::pulled_bytes))};
    if (are_local) cells.push_back(with_spread(spread_of(policy, &Outcome::local_steps), 0));
    if (comparison.trained) {
      cells.push_back(with_spread(spread_of(policy, &Outcome::test_accuracy), 4));
      if (comparison.target_accuracy) cells.push_back(target_text(policy));
    }
    if (are_validated) {
      cells.push_back(with_spread(spread_of(policy, &Outcome::validation_accuracy), 4));
    }
    table.add(std::move(cells));
  }
  return table.text();
}

std::string heading(const Comparison& comparison) {
  return cat(comparison.cluster, ": ", comparison.workers, " workers, ", comparison.servers,
             " servers, ", seeds_text(comparison), comparison.seeds > 1 ? ", means and ranges" : "",
             "\n\n");
}

Result<Comparison> simulate(const SimArgs& args, const Program& program,
                            std::vector<std::string>& names) {
  const auto policies = split_candidates(args.compare);
  if (!policies) return fail_at(policies.error(), "--compare");
  auto experiment = make_experiment(args, program);
  if (!experiment) return fail(experiment.error());
  for (const std::string& policy : *policies) experiment->candidates.push_back({.policy = policy});
  const auto workers = static_cast<std::uint32_t>(experiment->cluster.workers.size());
  const auto spellings = spellings_of(experiment->candidates, workers);
  if (!spellings) return fail_at(spellings.error(), "--compare");
  experiment->history = !args.report.empty();
  if (!args.report.empty()) {
    if (auto ok = check_writable(args.report); !ok) return fail(ok.error());
  }
  names = decision_files(args.decisions, *policies);
  std::vector<std::ofstream> files(names.begin(), names.end());
  const auto check_files = [&]() -> Status {
    for (std::size_t i = 0; i < files.size(); ++i) {
      if (files[i].flush()) continue;
      return fail(Code::Refused, "this file cannot be written",
                  "is there a folder, and space in it?", names[i]);
    }
    return {};
  };
  if (auto ok = check_files(); !ok) return fail(ok.error());
  if (!files.empty()) {
    experiment->decisions = [&](std::size_t candidate, std::string_view line) {
      files[candidate] << line << '\n';
    };
  }
  RunCounter counter(policies->size() * args.seeds);
  experiment->progress = [&](double runs) { counter.add(runs); };
  auto comparison = compare(*experiment, machine_of(args.jobs));
  if (!comparison) return comparison;
  if (comparison->policies.empty()) return fail(comparison->failed.front().error);
  if (auto ok = check_files(); !ok) return fail(ok.error());
  if (args.report.empty()) return comparison;
  if (auto ok = launch::write_named_file(args.report, comparison_html(*comparison)); !ok) {
    return fail(ok.error());
  }
  return comparison;
}

}  // namespace

int cmd_sim(const SimArgs& args, const Program& program) {
  std::vector<std::string> decisions;
  const auto comparison = simulate(args, program, decisions);
  if (!comparison) return report_error(comparison.error(), args.json);
  if (args.json) {
    Json json = to_json(*comparison);
    json["report"] = monitoring::or_null(args.report);
    json["decisions"] = decisions;
    print_json(json);
    return 0;
  }
  print(heading(*comparison));
  print(table_of(*comparison));
  for (const PolicyOutcome& policy : comparison->policies) {
    const std::string& reason = policy.outcomes.front().local_steps_reason;
    if (!reason.empty()) print(cat("\n", policy.policy, ": ", reason, "\n"));
  }
  for (const FailedPolicy& each : comparison->failed) {
    print(cat("\nno metrics of ", each.policy, ": ", to_string(each.error), "\n"));
  }
  if (!args.report.empty()) print(cat("\nreport: ", args.report, "\n"));
  for (const std::string& name : decisions) print(cat("decisions: ", name, "\n"));
  if (const auto winner = winner_of(*comparison)) print(cat("\n", wrapped(winner->text, 0)));
  return 0;
}

}  // namespace paceline::experiments
