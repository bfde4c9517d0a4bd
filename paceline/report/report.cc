#include "paceline/report/report.h"

#include <algorithm>
#include <set>

#include "paceline/base/text.h"
#include "paceline/report/chart.h"
#include "paceline/report/json_field.h"
#include "paceline/report/summary.h"
#include "paceline/report/table.h"

namespace paceline::report {
namespace {

constexpr std::string_view kStyle = R"(
:root { --page: #ffffff; }
@media screen and (prefers-color-scheme: dark) { :root { --page: #14171a; } }
body { margin: 0 auto; padding: 1.5rem; max-width: 78rem; background: var(--page);
  color: var(--ink); font: 15px/1.5 system-ui, sans-serif; }
h1 { font-size: 1.5rem; margin: 0 0 .2rem; } h2 { font-size: 1.1rem; margin: 2rem 0 .6rem; }
p { margin: .2rem 0; color: var(--dim); }
.scroll { overflow-x: auto; } table { border-collapse: collapse; font-variant-numeric: tabular-nums; }
th, td { padding: .35rem .8rem .35rem 0; text-align: left; border-bottom: 1px solid var(--line);
  white-space: nowrap; } th { color: var(--dim); font-weight: 500; }
.legend { display: flex; flex-wrap: wrap; gap: .3rem 1.2rem; margin: .8rem 0 0; }
.legend i { display: inline-block; width: .8rem; height: .8rem; border-radius: 2px;
  margin-right: .4rem; vertical-align: -1px; background: var(--c); }
.charts { display: grid; grid-template-columns: repeat(auto-fit, minmax(min(100%, 30rem), 1fr));
  gap: 1rem; margin-top: 1rem; }
svg { width: 100%; height: auto; border-radius: 8px; }
h1, h2 { overflow-wrap: anywhere; }
pre { background: var(--card); padding: 1rem; border-radius: 8px; overflow-x: auto; }
summary { cursor: pointer; }
)";

// ---- what each run is called: its policy, and what tells it from the others ----

std::string policy_of(const Json& summary) {
  const std::string policy = text(summary, "policy");
  return policy.empty() ? "split batches" : policy;
}

std::vector<std::string> names_of(std::span<const ReportRun> runs) {
  const auto named = [&](auto name) {
    std::vector<std::string> names;
    for (const ReportRun& run : runs) names.push_back(name(run.summary));
    return names;
  };
  const auto differ = [](const std::vector<std::string>& names) {
    return std::set(names.begin(), names.end()).size() == names.size();
  };
  const auto policy = named(policy_of);
  if (differ(policy)) return policy;
  const auto seeded = named([](const Json& s) {
    return cat(policy_of(s), ", seed ", fixed(number(s, "seed").value_or(0), 0));
  });
  if (differ(seeded)) return seeded;
  return named([](const Json& s) { return text(s, "run"); });
}

// ---- the table ----

constexpr std::string_view kNone = "–";

std::string shown(const std::optional<double>& value, int digits, std::string_view unit = "") {
  return value ? cat(fixed(*value, digits), unit) : std::string(kNone);
}
std::string percent(const std::optional<double>& share, int digits = 1) {
  return share ? shown(*share * 100, digits, " %") : std::string(kNone);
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

// Returns "32 samples", or "32 batches" for a script.
std::string in_ledger_units(const Json& summary, const std::optional<double>& count) {
  const bool is_batches = text(field(summary, "ledger"), "unit") == "batches";
  return cat(whole(count), is_batches ? " batches" : " samples");
}

std::string to_target(const Json& summary) {
  const auto target = number(summary, "target_accuracy");
  if (!target) return std::string(kNone);
  const auto seconds = number(summary, "seconds_to_target");
  const bool measured = number(summary, "test_accuracy").has_value();
  return cat(percent(target), ": ",
             seconds    ? shown(seconds, 1, " s")
             : measured ? "not reached"
                        : "never measured");
}

// Returns the test accuracy, and names its version if that is not the saved one.
std::string accuracy(const Json& summary) {
  const auto evaluated = number(summary, "evaluated_version");
  const auto saved = number(summary, "saved_version");
  const std::string share = percent(number(summary, "test_accuracy"), 2);
  if (!saved || evaluated == saved) return share;
  const std::string why = text(summary, "evaluation_problem");
  if (!evaluated) return why.empty() ? "" : cat("not measured; ", why);
  return cat(share, " of version ", whole(evaluated), ", but version ", whole(saved),
             " was saved; ", why);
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
  for (const char* file : {"decisions.jsonl", "metrics.jsonl", "trace.json", "logs"}) {
    const auto count = number(field(summary, "left_out"), file);
    if (count && *count > 0) parts.push_back(cat(whole(count), " lines of ", file));
  }
  return join(parts);
}

using Cell = std::string (*)(const Json& summary);
struct Row {
  std::string_view head;
  Cell cell;
};

constexpr Row kRows[] = {
    {"run", [](const Json& s) { return text(s, "run"); }},
    {"speed-up", [](const Json& s) { return number(s, "workers") == 1 ? "" : speedup_text(s); }},
    {"steps as on one machine",
     [](const Json& s) -> std::string {
       if (field(s, "mode").is_null()) return "";
       return field(s, "exact") == true ? "yes" : "no";
     }},
    {"choice", [](const Json& s) { return text(s, "reason"); }},
    {"end",
     [](const Json& s) {
       const auto code = number(s, "exit_code");
       return cat(text(s, "exit"), code && *code != 0 ? cat(" (exit code ", whole(code), ")") : "");
     }},
    {"policy",
     [](const Json& s) {
       const std::string code = text(s, "code");
       return cat(policy_of(s), code.empty() || code == "none" ? "" : cat(" under ", code));
     }},
    {"time to target", to_target},
    {"test accuracy", accuracy},
    {"training loss", [](const Json& s) { return shown(number(s, "train_loss"), 4); }},
    {"time", [](const Json& s) { return shown(number(s, "seconds"), 1, " s"); }},
    {"set-up", [](const Json& s) { return shown(number(s, "setup_seconds"), 1, " s"); }},
    {"samples", [](const Json& s) { return whole(number(s, "samples")); }},
    {"batches", [](const Json& s) { return whole(number(s, "batches")); }},
    {"trained again",
     [](const Json& s) {
       const Json& again = field(field(s, "ledger"), "again");
       double all = 0;
       for (const char* lost : {"worker", "coordinator", "server"}) {
         all += number(again, lost).value_or(0);
       }
       return all > 0 ? in_ledger_units(s, all) : std::string();
     }},
    {"skipped",
     [](const Json& s) {
       const auto count = number(field(s, "ledger"), "lost");
       return count && *count > 0 ? in_ledger_units(s, count) : std::string();
     }},
    {"samples not trained",
     [](const Json& s) {
       const auto count = number(s, "samples_owed");
       return count && *count > 0 ? whole(count) : std::string();
     }},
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
     }},
    {"steps, by worker", [](const Json& s) { return each(list(s, "steps"), whole); }},
    {"local steps between two merges",
     [](const Json& s) {
       const auto steps = number(s, "local_steps");
       if (!steps || *steps <= 1) return std::string();
       const std::string why = text(s, "local_steps_reason");
       return cat(whole(steps), why.empty() ? "" : cat(": ", why));
     }},
    {"waited, by worker",
     [](const Json& s) {
       return each(list(s, "wait_share"), [](const auto& share) { return percent(share); });
     }},
    {"staleness, median / p95 / max",
     [](const Json& s) {
       const Json& of = field(s, "staleness");
       if (!number(of, "max")) return std::string();
       return cat(whole(number(of, "p50")), " / ", whole(number(of, "p95")), " / ",
                  whole(number(of, "max")));
     }},
    {"pushes", pushes},
    {"pushed", [](const Json& s) { return size(number(field(s, "bytes"), "pushed")); }},
    {"pulled", [](const Json& s) { return size(number(field(s, "bytes"), "pulled")); }},
    {"less than with every gradient in full",
     [](const Json& s) {
       const auto saved = number(field(s, "bytes"), "saved");
       return saved && *saved > 0 ? size(saved) : std::string();
     }},
    {"left out of files", left_out},
    {"SHA-256 of the model",
     [](const Json& s) {
       const std::string sum = text(s, "param_sha256");
       return sum.empty() ? std::string(kNone) : sum.substr(0, 16);
     }},
};

// Returns the table's cells. It leaves out the rows that are empty for all runs.
std::vector<std::vector<std::string>> metric_rows(std::span<const ReportRun> runs) {
  std::vector<std::vector<std::string>> rows;
  for (const Row& row : kRows) {
    std::vector<std::string> cells{std::string(row.head)};
    for (const ReportRun& run : runs) cells.push_back(row.cell(run.summary));
    const auto is_empty = [](const std::string& cell) { return cell.empty() || cell == kNone; };
    if (!std::all_of(cells.begin() + 1, cells.end(), is_empty)) rows.push_back(std::move(cells));
  }
  return rows;
}

std::string table_of(std::span<const ReportRun> runs, std::span<const std::string> names) {
  std::string out = "<div class=\"scroll\"><table><tr><th></th>";
  for (const std::string& name : names) out += cat("<th>", escape_html(name), "</th>");
  for (const auto& cells : metric_rows(runs)) {
    out += cat("</tr>\n<tr><th>", cells.front(), "</th>");
    for (std::size_t i = 1; i < cells.size(); ++i) {
      out += cat("<td>", escape_html(cells[i]), "</td>");
    }
  }
  return out + "</tr>\n</table></div>\n";
}

// ---- the drawings ----

std::vector<Series> curves(std::span<const ReportRun> runs, std::span<const std::string> names,
                           const char* x, const char* y) {
  std::vector<Series> out;
  for (std::size_t i = 0; i < runs.size(); ++i) {
    Series series{.name = names[i], .points = {}};
    for (const Json& point : list(runs[i].summary, "accuracy")) {
      const auto at = number(point, x);
      const auto value = number(point, y);
      if (at && value) series.points.emplace_back(*at, *value);
    }
    std::ranges::stable_sort(series.points, {}, [](const auto& point) { return point.first; });
    out.push_back(std::move(series));
  }
  return out;
}

std::vector<Bars> by_worker(std::span<const ReportRun> runs, std::span<const std::string> names,
                            const char* what) {
  std::vector<Bars> out;
  for (std::size_t i = 0; i < runs.size(); ++i) {
    Bars bars{.name = names[i], .values = {}};
    for (const Json& value : list(runs[i].summary, what)) {
      if (bars.values.size() < kWorkersShown) bars.values.push_back(as_number(value));
    }
    out.push_back(std::move(bars));
  }
  return out;
}

std::vector<std::string> worker_names(std::span<const Bars> bars) {
  std::size_t count = 0;
  for (const Bars& one : bars) count = std::max(count, one.values.size());
  std::vector<std::string> out;
  for (std::size_t i = 0; i < count; ++i) out.push_back(cat("worker ", i));
  return out;
}

// The chart shows shares of the pushes, so that runs of different length compare. Its last bar
// holds all larger values.
constexpr std::size_t kStalenessShown = 40;

std::string staleness_chart(std::span<const ReportRun> runs, std::span<const std::string> names) {
  std::vector<Bars> all;
  std::size_t groups = 0;
  for (std::size_t i = 0; i < runs.size(); ++i) {
    std::vector<std::optional<double>> counts(kStalenessShown + 1);
    double total = 0;
    for (const Json& row : list(runs[i].summary, "staleness_histogram")) {
      if (!row.is_array() || row.size() != 2) continue;
      const double versions = as_number(row[0]).value_or(-1);
      const double pushes = as_number(row[1]).value_or(0);
      if (versions < 0 || pushes < 0) continue;
      const auto at =
          static_cast<std::size_t>(std::min(versions, static_cast<double>(kStalenessShown)));
      counts[at] = counts[at].value_or(0) + pushes;
      total += pushes;
      groups = std::max(groups, at + 1);
    }
    for (auto& count : counts) {
      if (count) count = *count / total;
    }
    all.push_back({.name = names[i], .values = std::move(counts)});
  }
  std::vector<std::string> labels;
  for (std::size_t g = 0; g < groups; ++g) {
    labels.push_back(g == kStalenessShown ? cat(g, "+") : cat(g));
  }
  return bar_chart({.title = "Staleness of the pushes that were applied",
                    .x = "versions",
                    .y = "share",
                    .y_percent = true},
                   labels, all);
}

std::optional<double> common_target(std::span<const ReportRun> runs) {
  const auto target = number(runs.front().summary, "target_accuracy");
  const bool common = std::ranges::all_of(
      runs, [&](const ReportRun& run) { return number(run.summary, "target_accuracy") == target; });
  return common ? target : std::nullopt;
}

std::string charts(std::span<const ReportRun> runs, std::span<const std::string> names) {
  const auto target = common_target(runs);
  const auto shares = by_worker(runs, names, "wait_share");
  const auto steps = by_worker(runs, names, "steps");
  std::string out = "<div class=\"legend\">";
  for (std::size_t i = 0; i < names.size(); ++i) {
    out +=
        cat("<span class=\"s", i % kChartColours, "\"><i></i>", escape_html(names[i]), "</span>");
  }
  out += "</div>\n<div class=\"charts\">\n";
  out += line_chart({.title = "Test accuracy over time", .x = "seconds", .y_percent = true},
                    curves(runs, names, "seconds", "accuracy"), target);
  out += line_chart({.title = "Test accuracy over samples", .x = "samples", .y_percent = true},
                    curves(runs, names, "samples", "accuracy"), target);
  out += line_chart({.title = "Test loss over time", .x = "seconds"},
                    curves(runs, names, "seconds", "loss"));
  out += bar_chart({.title = "Share of the time spent waiting", .x = "", .y_percent = true},
                   worker_names(shares), shares);
  out += bar_chart({.title = "Steps made", .x = ""}, worker_names(steps), steps);
  out += staleness_chart(runs, names);
  return out + "</div>\n";
}

// ---- the rest ----

// Returns a sentence for the run's error, and for each alert, lost process and skipped batch.
std::vector<std::string> troubles(const Json& summary) {
  std::vector<std::string> out;
  const Json& error = field(summary, "error");
  if (error.is_object()) {
    const std::string where = text(error, "where");
    const std::string fix = text(error, "fix");
    out.push_back(
        cat(where.empty() ? "" : where + ": ", text(error, "what"), fix.empty() ? "" : "; " + fix));
  }
  for (std::string& alert : alert_lines(summary)) out.push_back(std::move(alert));
  for (const Json& failure : list(summary, "failures")) {
    const std::string why = text(failure, "text");
    const auto step = number(failure, "at_step");
    out.push_back(cat(text(failure, "role"), " ", whole(number(failure, "rank")), ": ",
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

std::string troubles(std::span<const ReportRun> runs, std::span<const std::string> names) {
  std::string items;
  for (std::size_t i = 0; i < runs.size(); ++i) {
    for (const std::string& trouble : troubles(runs[i].summary)) {
      items += cat("<li>", escape_html(names[i]), ": ", escape_html(trouble), "</li>\n");
    }
  }
  return items.empty() ? "" : cat("<h2>What went wrong</h2>\n<ul>\n", items, "</ul>\n");
}

std::string configurations(std::span<const ReportRun> runs, std::span<const std::string> names) {
  std::string out = "<h2>Configuration</h2>\n";
  for (std::size_t i = 0; i < runs.size(); ++i) {
    if (runs[i].config_toml.empty()) continue;
    out += cat("<details><summary>", escape_html(names[i]), "</summary><pre>",
               escape_html(runs[i].config_toml), "</pre></details>\n");
  }
  return out;
}

std::string subtitle(const Json& summary) {
  const std::string data = text(summary, "data");
  return cat(text(summary, "model"), data.empty() ? "" : " on ", data, ", ",
             whole(number(summary, "workers")), " workers, ", whole(number(summary, "servers")),
             " servers, seed ", whole(number(summary, "seed")));
}

std::string page(std::string_view title, std::string_view body) {
  return cat("<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\n",
             "<meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n",
             "<title>Paceline: ", title, "</title>\n<style>", chart_style(), kStyle,
             "</style></head>\n<body>\n", body, "</body></html>\n");
}

}  // namespace

std::string report_text(std::span<const ReportRun> runs) {
  std::vector<Table::Column> columns(runs.size() + 1);
  Table table(columns);
  for (auto& cells : metric_rows(runs)) table.add(std::move(cells));
  std::string out = table.text();
  for (const ReportRun& run : runs) {
    for (const std::string& trouble : troubles(run.summary)) out += cat("! ", trouble, "\n");
  }
  return out;
}

std::string report_html(std::span<const ReportRun> runs, std::string_view more) {
  if (runs.empty()) return {};
  const std::vector<std::string> names = names_of(runs);
  const std::string title = escape_html(join(names, " against "));
  return page(
      title, cat("<h1>", title, "</h1>\n<p>", escape_html(subtitle(runs.front().summary)), "</p>\n",
                 charts(runs, names), more, "<h2>Metrics</h2>\n", table_of(runs, names),
                 troubles(runs, names), configurations(runs, names)));
}

}  // namespace paceline::report
