// The commands `runs` and `report` describe past runs.

#include <string>
#include <utility>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/cli/result_folders.h"
#include "paceline/launch/console/output.h"
#include "paceline/monitoring/dashboard/dashboard.h"
#include "paceline/monitoring/report/json_field.h"
#include "paceline/monitoring/report/report.h"
#include "paceline/monitoring/report/resumed.h"
#include "paceline/monitoring/report/summary.h"
#include "paceline/monitoring/report/table.h"
#include "paceline/store/run_folder.h"

namespace paceline::cli {
namespace {

using monitoring::Json;
using monitoring::Table;

// Returns the fields that a list shows for a run. Without a summary they come from its spec.
Json listed(const store::RunFolder& run, const store::RunFolder& results) {
  const auto summary = monitoring::read_summary(results);
  const Json known = summary ? *summary : Json::object();
  Json out;
  out["run"] = run.name();
  out["path"] = results.path.string();
  for (const char* name :
       {"exit", "mode", "policy", "model", "seed", "workers", "seconds", "total_seconds", "resumed",
        "batches", "samples", "test_accuracy", "seconds_to_target", "target_problem"}) {
    out[name] = monitoring::field(known, name);
  }
  if (summary) return out;
  const auto config = store::read_run_spec(run.config().string());
  if (!config) return out;
  if (!config->is_lockstep()) out["policy"] = config->sync.policy;
  out["model"] = config->model.name;
  out["seed"] = config->run.seed;
  out["workers"] = config->cluster.workers;
  return out;
}

std::string cell(const Json& run, const char* name, int digits) {
  const auto value = monitoring::number(run, name);
  return value ? fixed(*value, digits) : "-";
}

std::string seconds_cell(const Json& run) {
  if (monitoring::number(run, "total_seconds")) return cell(run, "total_seconds", 1);
  const bool is_partial =
      monitoring::number(run, "seconds") && !monitoring::text(run, "resumed").empty();
  return cat(cell(run, "seconds", 1), is_partial ? " (since the resume)" : "");
}

std::string runs_text(const std::vector<Json>& runs) {
  Table table({{"run"},
               {"exit"},
               {"policy"},
               {"model"},
               {"workers", Table::Align::Right},
               {"steps", Table::Align::Right},
               {"batches", Table::Align::Right},
               {"samples", Table::Align::Right},
               {"seconds", Table::Align::Right},
               {"to target", Table::Align::Right},
               {"accuracy", Table::Align::Right}});
  for (const Json& run : runs) {
    const std::string exit = monitoring::text(run, "exit");
    const std::string policy = monitoring::text(run, "policy");
    // In lockstep, the field `batches` counts steps.
    const bool counts_steps = !monitoring::field(run, "mode").is_null();
    const std::string count = cell(run, "batches", 0);
    const bool is_bound = monitoring::number(run, "seconds_to_target") &&
                          !monitoring::text(run, "target_problem").empty();
    table.add({monitoring::text(run, "run"), exit.empty() ? "no summary" : exit,
               policy.empty() ? "-" : policy, monitoring::text(run, "model"),
               cell(run, "workers", 0), counts_steps ? count : "-", counts_steps ? "-" : count,
               cell(run, "samples", 0), seconds_cell(run),
               cat(is_bound ? "at most " : "", cell(run, "seconds_to_target", 1)),
               cell(run, "test_accuracy", 4)});
  }
  return table.text();
}

}  // namespace

int cmd_runs(const RunsArgs& args) {
  const auto folders = store::list_runs(args.dir);
  if (!folders) return launch::report_error(folders.error(), args.json);
  std::vector<Json> runs;
  const ResultFolders results(args.dir);
  for (const store::RunFolder& run : *folders) runs.push_back(listed(run, results.of(run)));
  if (args.json) {
    launch::print_json(Json(runs));
  } else if (runs.empty()) {
    launch::print(
        cat("There are no runs below ", args.dir, ". Make one: paceline train CONFIG.toml\n"));
  } else {
    launch::print(runs_text(runs));
  }
  return 0;
}

int cmd_report(const ReportArgs& args) {
  std::vector<monitoring::ReportRun> runs;
  std::vector<Json> summaries;
  for (const std::string& name : args.runs) {
    const auto run = store::find_run(args.dir, name);
    if (!run) return launch::report_error(run.error(), args.json);
    const store::RunFolder results = ResultFolders(run->path.parent_path()).of(*run);
    const auto summary = monitoring::read_summary(results);
    if (!summary) return launch::report_error(summary.error(), args.json);
    summaries.push_back(*summary);
    runs.push_back(monitoring::read_run(results));
  }
  runs = monitoring::join_resumed(std::move(runs));
  // The default name may be a link that has come with a downloaded folder.
  const std::string html = monitoring::report_html(monitoring::page_data(runs));
  const Status written = args.output == ReportArgs{}.output
                             ? store::write_file(args.output, html)
                             : launch::write_named_file(args.output, html);
  if (!written) return launch::report_error(written.error(), args.json);
  if (args.json) {
    launch::print_json({{"report", args.output}, {"runs", summaries}});
  } else {
    launch::print(cat(monitoring::report_text(runs), "\nreport: ", args.output, "\n"));
  }
  return 0;
}

}  // namespace paceline::cli
