// The commands `runs`, `show` and `report` describe past runs.

#include <algorithm>
#include <cctype>
#include <filesystem>
#include <fstream>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/cli/commands.h"
#include "paceline/cli/output.h"
#include "paceline/core/ps/decision_json.h"
#include "paceline/page/page.h"
#include "paceline/report/json_field.h"
#include "paceline/report/report.h"
#include "paceline/report/summary.h"
#include "paceline/report/table.h"
#include "paceline/store/run_folder.h"

namespace paceline::cli {
namespace {

using report::Json;
using report::Table;

constexpr std::size_t kReasonsShown = 5;

// ---- runs ----

// Returns the fields that a list shows for a run. Without a summary they come from its spec.
Json listed(const store::RunFolder& run) {
  const auto summary = report::read_summary(run);
  const Json known = summary ? *summary : Json::object();
  Json out;
  out["run"] = run.name();
  out["path"] = run.path.string();
  for (const char* name : {"exit", "policy", "model", "seed", "workers", "seconds", "batches",
                           "samples", "test_accuracy", "seconds_to_target"}) {
    out[name] = report::field(known, name);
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
  const auto value = report::number(run, name);
  return value ? fixed(*value, digits) : "-";
}

std::string runs_text(const std::vector<Json>& runs) {
  Table table({{"run"},
               {"exit"},
               {"policy"},
               {"model"},
               {"workers", Table::Align::Right},
               {"batches", Table::Align::Right},
               {"samples", Table::Align::Right},
               {"seconds", Table::Align::Right},
               {"to target", Table::Align::Right},
               {"accuracy", Table::Align::Right}});
  for (const Json& run : runs) {
    const std::string exit = report::text(run, "exit");
    const std::string policy = report::text(run, "policy");
    table.add({report::text(run, "run"), exit.empty() ? "no summary" : exit,
               policy.empty() ? "-" : policy, report::text(run, "model"), cell(run, "workers", 0),
               cell(run, "batches", 0), cell(run, "samples", 0), cell(run, "seconds", 1),
               cell(run, "seconds_to_target", 1), cell(run, "test_accuracy", 4)});
  }
  return table.text();
}

// ---- show ----

// "barrier 12: 4 pushes" and "barrier 13: 3 pushes" are one reason.
std::string without_numbers(std::string_view reason) {
  std::string out;
  for (const char c : reason) {
    const bool is_digit = std::isdigit(static_cast<unsigned char>(c)) != 0;
    if (!is_digit) {
      out += c;
    } else if (!out.ends_with('N')) {
      out += 'N';
    }
  }
  return out;
}

Json decisions_of(const store::RunFolder& run) {
  std::uint64_t events = 0, updates = 0, means = 0, pushes = 0, dropped = 0;
  std::uint64_t unreadable = 0;  // The last line may be cut short.
  std::map<std::string, std::uint64_t> reasons;
  std::ifstream file(run.decisions());
  for (std::string line; std::getline(file, line);) {
    const auto parsed = core::ps::parse_decision(line);
    if (!parsed) {
      ++unreadable;
      continue;
    }
    const sync::Decision& decision = parsed->decision;
    ++events;
    updates += decision.apply.size();
    dropped += decision.drop.size();
    for (const sync::Apply& apply : decision.apply) {
      pushes += apply.pushes.size();
      means += apply.pushes.size() > 1 ? 1 : 0;
    }
    if (!decision.reason.empty()) ++reasons[without_numbers(decision.reason)];
  }
  std::vector<std::pair<std::string, std::uint64_t>> frequent(reasons.begin(), reasons.end());
  std::ranges::stable_sort(frequent, std::greater(), &decltype(frequent)::value_type::second);
  Json shown = Json::array();
  for (const auto& [reason, times] : frequent) {
    if (shown.size() < kReasonsShown) shown.push_back({{"reason", reason}, {"times", times}});
  }
  return {{"events", events},         {"updates", updates}, {"means", means},
          {"pushes", pushes},         {"dropped", dropped}, {"unreadable", unreadable},
          {"frequent_reasons", shown}};
}

std::string decisions_text(const Json& decisions) {
  std::string out =
      cat("\n", fixed(*report::number(decisions, "events"), 0), " decisions, most often because\n");
  for (const Json& reason : report::list(decisions, "frequent_reasons")) {
    out += cat("  ", fixed(*report::number(reason, "times"), 0), " x  ",
               report::text(reason, "reason"), "\n");
  }
  return out;
}

}  // namespace

int cmd_runs(const RunsArgs& args) {
  const auto folders = store::list_runs(args.dir);
  if (!folders) return report_error(folders.error(), args.json);
  std::vector<Json> runs;
  for (const store::RunFolder& run : *folders) runs.push_back(listed(run));
  if (args.json) {
    print_json(Json(runs));
  } else if (runs.empty()) {
    print(cat("There are no runs below ", args.dir, ". Make one: paceline train CONFIG.toml\n"));
  } else {
    print(runs_text(runs));
  }
  return 0;
}

int cmd_show(const ShowArgs& args) {
  const auto run = store::find_run(args.dir, args.run);
  if (!run) return report_error(run.error(), args.json);
  const auto summary = report::read_summary(*run);
  if (!summary) return report_error(summary.error(), args.json);
  const Json decisions = decisions_of(*run);
  if (args.json) {
    Json out = *summary;
    out["path"] = run->path.string();
    out["decisions"] = decisions;
    print_json(out);
    return 0;
  }
  const std::vector<report::ReportRun> runs{{*summary, {}}};
  print(report::report_text(runs));
  if (report::number(decisions, "events") > 0) print(decisions_text(decisions));
  print(cat("\nfolder  ", run->path.string(), "\n"));
  return 0;
}

int cmd_report(const ReportArgs& args) {
  std::vector<report::ReportRun> runs;
  std::vector<Json> summaries;
  for (const std::string& name : args.runs) {
    const auto run = store::find_run(args.dir, name);
    if (!run) return report_error(run.error(), args.json);
    const auto summary = report::read_summary(*run);
    if (!summary) return report_error(summary.error(), args.json);
    summaries.push_back(*summary);
    runs.push_back(report::read_run(*run));
  }
  if (auto ok = store::write_file(args.output, page::report_html(report::page_data(runs))); !ok) {
    return report_error(ok.error(), args.json);
  }
  if (args.json) {
    print_json({{"report", args.output}, {"runs", summaries}});
  } else {
    print(cat(report::report_text(runs), "\nreport  ", args.output, "\n"));
  }
  return 0;
}

}  // namespace paceline::cli
