#include "paceline/monitoring/report/report.h"

#include <algorithm>
#include <functional>
#include <map>
#include <set>

#include "paceline/base/json.h"
#include "paceline/base/printable.h"
#include "paceline/base/text.h"
#include "paceline/monitoring/report/figures.h"
#include "paceline/monitoring/report/history/history.h"
#include "paceline/monitoring/report/json_field.h"
#include "paceline/monitoring/report/lost_hosts.h"
#include "paceline/monitoring/report/outcome_text.h"
#include "paceline/monitoring/report/run_state.h"
#include "paceline/monitoring/report/scores.h"
#include "paceline/monitoring/report/summary.h"
#include "paceline/monitoring/report/table.h"

namespace paceline::monitoring {
namespace {

// ---- what each run is called: its policy, and what tells it from the others ----

std::string policy_of(const Json& summary) {
  const std::string policy = text(summary, "policy");
  return policy.empty() ? "lockstep" : policy;
}

std::string name_of(const ReportRun& run) {
  return run.name.empty() ? text(run.summary, "run") : run.name;
}

std::vector<std::string> labels_of(std::span<const ReportRun> runs) {
  std::vector<std::string> labels;
  for (const bool with_seed : {false, true}) {
    labels.clear();
    for (const ReportRun& run : runs) {
      const std::string seed = fixed(number(run.summary, "seed").value_or(0), 0);
      labels.push_back(!run.summary.is_object() ? name_of(run)
                       : with_seed              ? cat(policy_of(run.summary), ", seed ", seed)
                                                : policy_of(run.summary));
    }
    if (std::set(labels.begin(), labels.end()).size() == labels.size()) return labels;
  }
  std::ranges::transform(runs, labels.begin(), name_of);
  return labels;
}

// ---- the table ----

constexpr std::string_view kNone = "–";

std::string shown(const std::optional<double>& value, int digits, std::string_view unit = "") {
  return value ? cat(fixed(*value, digits), unit) : std::string(kNone);
}
std::string percent(const std::optional<double>& share, int digits = 1) {
  return share ? shown(*share * 100, digits, "%") : std::string(kNone);
}
std::string size(const std::optional<double>& bytes) {
  return bytes ? bytes_text(*bytes) : std::string(kNone);
}
constexpr std::size_t kWorkersShown = 32;

template <typename Show>
std::string each(const Json& values, Show show) {
  std::vector<std::string> parts;
  for (const Json& value : values) {
    if (parts.size() == kWorkersShown) {
      parts.push_back(cat("… of ", values.size()));
      break;
    }
    parts.push_back(show(as_number(value)));
  }
  return parts.empty() ? std::string(kNone) : join(parts, " · ");
}
std::string whole(const std::optional<double>& value) { return shown(value, 0); }

std::string above(double normal, const std::optional<double>& value) {
  return value > normal ? whole(value) : "";
}

// The summary counts a step of lockstep as one batch, even if the script accumulates several.
bool counts_steps(const Json& summary) { return !field(summary, "mode").is_null(); }

// Returns "32 samples", or for a script "32 steps" or "32 batches".
std::string in_ledger_units(const Json& summary, const std::optional<double>& count) {
  if (text(field(summary, "ledger"), "unit") != "batches") return cat(whole(count), " samples");
  return cat(whole(count), counts_steps(summary) ? " steps" : " batches");
}

std::string to_target(const Json& summary) {
  const auto target = number(summary, "target_accuracy");
  if (!target) return std::string(kNone);
  if (const Json& some = field(summary, "partly_at_target"); some.is_object()) {
    return cat(percent(target), ": ", shown(number(some, "seconds"), 1, "s"), ", ",
               text(some, "seeds"));
  }
  const auto seconds = number(summary, "seconds_to_target");
  const bool measured = number(summary, "test_accuracy").has_value();
  const bool is_bound = seconds && !text(summary, "target_problem").empty();
  return cat(percent(target), is_bound ? ": at most " : ": ",
             seconds    ? shown(seconds, 1, "s")
             : measured ? "not reached"
                        : "never measured");
}

// Names the model that a test metric belongs to, if that is not simply the last one.
std::string with_version(const Json& summary, const std::string& metric) {
  if (field(summary, "best").is_object() && metric != kNone) return cat(metric, " (best model)");
  const auto evaluated = number(summary, "evaluated_version");
  const auto saved = number(summary, "saved_version");
  if (!saved || evaluated == saved || metric == kNone) return metric;
  return cat(metric, " of version ", whole(evaluated), ", but version ", whole(saved),
             " was saved; ", text(summary, "evaluation_problem"));
}

std::string accuracy(const Json& summary) {
  const std::string why = text(summary, "evaluation_problem");
  if (!number(summary, "evaluated_version") && !why.empty()) return cat("not measured; ", why);
  return with_version(summary, percent(number(summary, "test_accuracy"), 2));
}

std::string training_loss(const Json& summary) {
  const auto loss = number(summary, "train_loss");
  return cat(shown(loss, 4), loss && field(summary, "best").is_object() ? " (last model)" : "");
}

std::string pushes(const Json& summary) {
  if (number(summary, "servers") == 0) return {};
  const Json& of = field(summary, "pushes");
  std::string text;
  for (const char* what : {"applied", "dropped", "repeated", "failed", "cancelled"}) {
    const auto count = number(of, what);
    if (count && (*count > 0 || text.empty())) {
      text += cat(text.empty() ? "" : ", ", whole(count), " ", what);
    }
  }
  return text;
}

std::string left_out(const Json& summary) {
  std::vector<std::string> parts;
  for (const char* file : {"decisions.jsonl", "metrics.jsonl", "logs"}) {
    const auto count = number(field(summary, "left_out"), file);
    if (count && *count > 0) parts.push_back(cat(whole(count), " lines of ", file));
  }
  return join(parts);
}

std::string throughput(const Json& summary) {
  const Json& figures = field(summary, "figures");
  const std::optional<double> rate = number(figures, "throughput");
  if (!rate) return {};
  return cat(fixed(*rate, *rate < 100 ? 3 : 0), " ", text(figures, "throughput_unit"), "/s");
}

using Cell = std::string (*)(const Json& summary);
enum class Covers : bool { Training, LastPart };  // A checkpoint has no counts of the last kind.
struct Row {
  std::string_view head;
  Cell cell;
  Covers covers = Covers::Training;
};

constexpr Row kRows[] = {
    {"run", [](const Json& s) { return text(s, "run"); }},
    {"speed-up", speedup_text},
    {"same as one machine",
     [](const Json& s) -> std::string {
       if (field(s, "verdict").is_null()) return "";
       std::string verdict = text(s, "verdict");
       if (verdict == "similar" || verdict == "unchecked") return verdict;
       return field(s, "exact") == true ? "yes" : "no";
     }},
    {"plan", [](const Json& s) { return text(s, "reason"); }},
    {"exit",
     [](const Json& s) {
       const auto code = number(s, "exit_code");
       return cat(text(s, "exit"), code && *code != 0 ? cat(" (exit code ", whole(code), ")") : "");
     }},
    {"early stop", [](const Json& s) { return text(s, "early_stop"); }},
    {"policy",
     [](const Json& s) {
       const std::string code = text(s, "code");
       return cat(policy_of(s), code.empty() || code == "none" ? "" : cat(" under ", code));
     }},
    {"time to target", to_target},
    {"test accuracy", accuracy},
    {"test loss", [](const Json& s) { return with_version(s, shown(number(s, "test_loss"), 4)); }},
    {"R²", [](const Json& s) { return shown(number(s, "r2"), 3); }},
    {"baseline", baseline_text},
    {"recall", recall_text},
    {"best model", best_model_text},
    {"training loss", training_loss},
    {"time", [](const Json& s) { return time_text(field(s, "figures")); }},
    {"throughput", throughput},
    {"set-up", [](const Json& s) { return shown(number(s, "setup_seconds"), 1, "s"); }},
    {"samples", [](const Json& s) { return whole(number(s, "samples")); }},
    {"steps", [](const Json& s) { return counts_steps(s) ? whole(number(s, "batches")) : ""; }},
    {"batches", [](const Json& s) { return counts_steps(s) ? "" : whole(number(s, "batches")); }},
    {"retrained",
     [](const Json& s) {
       const Json& again = field(field(s, "ledger"), "again");
       double all = 0;
       for (const char* lost : {"worker", "coordinator", "server"}) {
         all += number(again, lost).value_or(0);
       }
       return all > 0 ? in_ledger_units(s, all) : std::string();
     },
     Covers::LastPart},
    {"repeated steps", [](const Json& s) { return above(0, number(s, "repeated_steps")); },
     Covers::LastPart},
    {"skipped",
     [](const Json& s) {
       const auto count = number(field(s, "ledger"), "lost");
       return count && *count > 0 ? in_ledger_units(s, count) : std::string();
     }},
    {"samples not trained", [](const Json& s) { return above(0, number(s, "samples_missing")); }},
    {"machine, by worker",
     [](const Json& s) {
       std::vector<std::string> names;
       for (const Json& name : list(s, "machines")) {
         if (names.size() < kWorkersShown)
           names.push_back(name.is_string() ? name.get<std::string>() : std::string(kNone));
       }
       return std::set(names.begin(), names.end()).size() > 1 ? join(names, " · ") : "";
     }},
    {"share, by worker",
     [](const Json& s) {
       return each(list(s, "share"), [](const auto& share) { return percent(share, 0); });
     },
     Covers::LastPart},
    {"steps, by worker", [](const Json& s) { return each(list(s, "steps"), whole); },
     Covers::LastPart},
    {"local steps per merge", [](const Json& s) { return above(1, number(s, "local_steps")); }},
    {"waiting, by worker",
     [](const Json& s) {
       return each(list(s, "wait_share"), [](const auto& share) { return percent(share); });
     },
     Covers::LastPart},
    {"staleness, median / p95 / max",
     [](const Json& s) {
       const Json& of = field(s, "staleness");
       if (!number(of, "max")) return std::string();
       return cat(whole(number(of, "p50")), " / ", whole(number(of, "p95")), " / ",
                  whole(number(of, "max")));
     },
     Covers::LastPart},
    {"pushes", pushes, Covers::LastPart},
    {"pushed", [](const Json& s) { return size(number(field(s, "bytes"), "pushed")); },
     Covers::LastPart},
    {"pulled", [](const Json& s) { return size(number(field(s, "bytes"), "pulled")); },
     Covers::LastPart},
    {"traffic saved", saved_bytes_text, Covers::LastPart},
    {"omitted from files", left_out},
    {"SHA-256 of the model",
     [](const Json& s) {
       const std::string sum = text(s, "param_sha256");
       return sum.empty() ? std::string(kNone) : sum.substr(0, 16);
     }},
};

// Returns the summary as all views show it: with its `figures`, and on the dashboard's clock.
Json shown_summary(const ReportRun& run) {
  if (!run.summary.is_object()) return run.summary;
  Json summary = with_later_incidents(run.summary, clock_offset(run));
  summary["figures"] = figures_json(run);
  // The timeline also counts waits that the coordinator does not, such as those after a restart.
  const Json& workers = list(field(run.history, "status"), "workers");
  if (workers.empty() || workers.size() != list(summary, "wait_share").size()) return summary;
  summary["wait_share"] = list_of(workers, [](const Json& worker) {
    const double waiting = number(field(worker, "seconds"), "waiting").value_or(0);
    const double total = total_seconds(worker);
    return total > 0 ? Json(waiting / total) : Json();
  });
  return summary;
}

// Returns the table's cells. It leaves out the rows that are empty for all runs.
std::vector<std::vector<std::string>> metric_rows(std::span<const ReportRun> runs) {
  std::vector<std::vector<std::string>> rows;
  const Json summaries = list_of(runs, shown_summary);
  for (const Row& row : kRows) {
    std::vector<std::string> cells{std::string(row.head)};
    for (const Json& summary : summaries) {
      const std::string cell = row.cell(summary);
      const bool may_be_partial = row.covers == Covers::LastPart && cell != kNone;
      cells.push_back(may_be_partial ? of_last_part(cell, field(summary, "figures")) : cell);
    }
    const auto is_empty = [](const std::string& cell) { return cell.empty() || cell == kNone; };
    if (!std::all_of(cells.begin() + 1, cells.end(), is_empty)) rows.push_back(std::move(cells));
  }
  return rows;
}

// ---- the rest ----

// Adds the evaluations of the runs that this one has resumed. Only the history has them.
void add_earlier_evaluations(const ReportRun& run, Frame& frame) {
  const double resumed = resumed_seconds(run);
  for (const char* name : {"test_accuracy", "test_loss"}) {
    const Json& curve = field(field(run.history, "curves"), name);
    const Json& seconds = list(curve, "seconds");
    for (std::size_t i = 0; i < seconds.size() && resumed > 0 && seconds[i] <= resumed; ++i) {
      if (const auto value = as_number(curve["values"][i]))
        frame.points.push_back({name, curve["steps"][i], seconds[i], *value});
    }
  }
}

// A run without a history still has its evaluations in its summary.
Json history_of_evaluations(const ReportRun& run) {
  const Json& summary = run.summary;
  const double resumed = resumed_seconds(run);
  Frame frame{.seconds =
                  std::clamp(resumed + number(summary, "seconds").value_or(0), 0.0, kMaxSeconds)};
  add_earlier_evaluations(run, frame);
  for (const Json& each : list(summary, "accuracy")) {
    const auto at = number(each, "seconds");
    const double step = number(each, "step").value_or(0);
    if (!at || *at < 0 || *at > kMaxSeconds || step < 0 || step > 1e18) continue;
    for (const char* metric : {"accuracy", "loss"}) {
      if (const auto value = number(each, metric)) {
        frame.points.push_back(
            {cat("test_", metric), static_cast<std::uint64_t>(step), resumed + *at, *value});
      }
    }
  }
  History history;
  history.add(frame);
  return history.to_json();
}

// Returns a sentence for the lost hosts, and for each lost process and skipped batch.
std::vector<std::string> loss_lines(const Json& summary) {
  std::vector<std::string> out;
  if (std::string hosts = lost_hosts_text(summary); !hosts.empty()) out.push_back(std::move(hosts));
  for (const Json& failure : list(summary, "failures")) {
    const std::string role = text(failure, "role");
    const auto rank = whole_number<std::size_t>(failure, "rank");
    const std::string why = text(failure, "text");
    const auto step = number(failure, "step");
    out.push_back(cat(role == "worker" ? worker_name(failure) : cat(role, " ", rank), ": ",
                      why.empty() ? text(failure, "cause") : why, " at ",
                      shown(number(failure, "at_seconds"), 1, " s"),
                      step ? cat(", step ", whole(step)) : ""));
  }
  for (const Json& batch : list(summary, "skipped")) {
    out.push_back(cat(in_ledger_units(summary, number(batch, "count")), " from position ",
                      whole(number(batch, "begin")), " were skipped: ", text(batch, "why")));
  }
  return out;
}

// Returns a sentence for the run's error, for doubts about its model, and for each alert, lost
// process and skipped batch.
std::vector<std::string> troubles(const Json& summary) {
  std::vector<std::string> out;
  const Json& error = field(summary, "error");
  if (error.is_object()) {
    out.push_back(to_string(Error{
        .what = text(error, "what"), .fix = text(error, "fix"), .where = text(error, "where")}));
  }
  for (const std::string& problem :
       {baseline_warning(summary), text(summary, "best_problem"), text(summary, "target_problem"),
        text(summary, "optimizer_problem")}) {
    if (!problem.empty()) out.push_back(problem);
  }
  for (std::string& alert : alert_lines(summary)) out.push_back(std::move(alert));
  for (std::string& loss : loss_lines(summary)) out.push_back(std::move(loss));
  return out;
}

// Returns the lines below the table.
std::string notes_text(const Json& summary) {
  std::string out;
  for (const std::string& remark : remark_lines(summary)) out += cat(remark, "\n");
  for (const std::string& trouble : troubles(summary))
    out += cat("warning: ", printable_lines(trouble), "\n");
  return out;
}

Json ranking_json(std::span<const ReportRun> runs) {
  const Ranking ranking = rank_runs(runs);
  return {{"measure", or_null(ranking.measure)},
          {"values", list_of(ranking.values, [](const auto& value) { return or_null(value); })},
          {"winners", list_of(std::span(ranking.order).first(ranking.winners), std::identity())}};
}

}  // namespace

std::string report_text(std::span<const ReportRun> runs) {
  Table table(std::vector<Table::Column>(runs.size() + 1));
  for (auto& cells : metric_rows(runs)) table.add(std::move(cells));
  std::string out = table.text();
  for (const ReportRun& run : runs) out += notes_text(shown_summary(run));
  return out;
}

std::string brief_text(const ReportRun& run, const std::string& report_file) {
  // The time, the report and the model follow.
  constexpr std::size_t kMaxScores = kClosingLines - 3;
  const Json summary = shown_summary(run);
  std::map<std::string, std::string> cells;
  for (const auto& row : metric_rows({&run, 1})) cells[row.front()] = row.back();
  if (number(summary, "test_accuracy")) cells.erase("test loss");
  Table table(std::vector<Table::Column>(2));
  std::size_t scores = 0;
  for (const char* head : {"time to target", "test accuracy", "test loss", "R²", "baseline",
                           "recall", "traffic saved", "training loss"}) {
    if (cells.contains(head) && scores++ < kMaxScores) table.add({cat(head, ":"), cells[head]});
  }
  const std::string best = best_model_text(summary);
  const std::string time = cells.contains("time") ? cells["time"] : std::string(kNone);
  table.add({"time:", cat(time, best.empty() ? "" : "; best model ", best)});
  if (!report_file.empty())
    table.add({"report:", cat(report_file, " (`paceline status` prints all metrics)")});
  return table.text() + notes_text(summary);
}

ReportRun read_run(const store::RunFolder& folder) {
  ReportRun run{.summary = read_summary(folder).value_or(Json()),
                .config_toml = store::read_file(folder.config()).value_or(""),
                .name = folder.name()};
  const std::string saved = store::read_file(folder.history()).value_or("");
  if (const auto history = History::from_json(parse_json_or_null(saved, kLocalJson))) {
    run.history = history->to_json();
  }
  return run;
}

double resumed_seconds(const ReportRun& run) {
  return number(field(run.history, "clock"), "resumed").value_or(0);
}

Json page_data(std::span<const ReportRun> runs) {
  const std::vector<std::string> labels = labels_of(runs);
  const auto rows = metric_rows(runs);
  Json entries = Json::array();
  for (std::size_t i = 0; i < runs.size(); ++i) {
    const ReportRun& run = runs[i];
    Json evaluated = history_of_evaluations(run);
    Json entry = run.history.is_object() ? run.history : evaluated;
    for (const auto& [name, curve] : evaluated["curves"].items()) entry["curves"][name] = curve;
    entry["name"] = name_of(run);
    entry["label"] = run.label.empty() ? labels[i] : run.label;
    entry["stale_seconds"] = nullptr;
    entry["state"] = state_json(field(entry, "status"), run.summary, std::nullopt);
    entry["figures"] = figures_json(run);
    entry["losses"] = loss_lines(shown_summary(run));
    entry["summary"] = run.summary;
    entry["config"] = run.config_toml.empty() ? Json() : Json(run.config_toml);
    Json& table = entry["table"] = Json::array();
    for (const auto& cells : rows) {
      // The dashboard has a table of the machines.
      if (run.history.is_object() && cells.front().ends_with(", by worker")) continue;
      if (run.summary.is_object()) table.push_back(Json::array({cells.front(), cells[i + 1]}));
    }
    entries.push_back(std::move(entry));
  }
  return {{"live", false},
          {"actions", Json::array()},
          {"problems", Json::array()},
          {"ranking", ranking_json(runs)},
          {"runs", std::move(entries)}};
}

}  // namespace paceline::monitoring
