#include "paceline/monitoring/report/status_text.h"

#include <algorithm>
#include <cmath>
#include <cstdint>
#include <cstdio>
#include <functional>
#include <map>
#include <optional>
#include <utility>

#include "paceline/base/printable.h"
#include "paceline/base/text.h"
#include "paceline/monitoring/report/figures.h"
#include "paceline/monitoring/report/frame.h"
#include "paceline/monitoring/report/outcome_text.h"
#include "paceline/monitoring/report/run_state.h"
#include "paceline/monitoring/report/table.h"

namespace paceline::monitoring {
namespace {

// ---- words ----

bool continues_character(char byte) { return (static_cast<unsigned char>(byte) & 0xC0U) == 0x80U; }

std::string first_columns(std::string_view words, std::size_t columns) {
  std::size_t end = 0;
  while (end < words.size() && (continues_character(words[end]) || columns-- > 0)) ++end;
  return std::string(words.substr(0, end));
}

std::string in_ascii(std::string words) {
  std::erase_if(words, continues_character);
  std::ranges::replace_if(
      words, [](unsigned char c) { return c >= 0x80; }, '?');
  return words;
}

std::string whole_percent(double share) {
  return cat(fixed(100 * std::clamp(share, 0.0, 1.0), 0), "%");
}

std::string rough_duration(double seconds) {
  if (seconds < 100) return cat(fixed(std::ceil(std::max(seconds, 0.0)), 0), "s");
  const double minutes = std::round(seconds / 60);
  if (minutes < 60) return cat(fixed(minutes, 0), "m");
  if (minutes >= 48 * 60) return cat(fixed(minutes / (24 * 60), 1), "d");
  return cat(fixed(std::floor(minutes / 60), 0), "h ", fixed(std::fmod(minutes, 60), 0), "m");
}

std::string rate_words(double rate) { return fixed(rate, rate < 1 ? 2 : rate < 10 ? 1 : 0); }

std::string joined_words(std::vector<std::string> parts, std::string_view between) {
  std::erase(parts, "");
  return join(parts, between);
}

// Turns a state of the JSON, such as "catching_up", into words.
std::string state_words(std::string name) {
  std::ranges::replace(name, '_', ' ');
  return name;
}

// The run shows 100% only when it is complete.
std::string progress_words(const Json& status) {
  const auto progress = number(status, "progress");
  return progress ? whole_percent(std::floor(100 * *progress + 1e-9) / 100) : "";
}

std::string step_words(const Json& status) {
  const auto step = number(status, "step");
  const auto total = number(status, "total_steps");
  if (!step || *step <= 0) return {};
  return cat("step ", fixed(*step, 0), total ? cat("/", fixed(*total, 0)) : "");
}

std::string time_left_words(const Json& status) {
  const auto left = number(status, "seconds_left");
  return left && *left > 0 ? cat("ETA ", rough_duration(*left)) : "";
}

std::string metric_words(const Json& status, const char* name, const char* label = nullptr) {
  if (label == nullptr) label = name;
  const Json& metrics = field(status, "metrics");
  const auto value = number(metrics, name);
  if (!value) return metrics.contains(name) ? cat(label, " not finite") : "";
  char digits[32];
  std::snprintf(digits, sizeof digits, "%#.4g", *value);
  return cat(label, " ", digits);
}

std::string loss_words(const Json& status) {
  const std::string logged = metric_words(status, "loss");
  return logged.empty() ? metric_words(status, "backward_loss", "loss") : logged;
}

std::string accuracy_words(const Json& status) {
  const std::string of_test = metric_words(status, "test_accuracy");
  return of_test.empty() ? metric_words(status, "accuracy") : of_test;
}

std::string speed_words(const Json& status) {
  const auto samples = number(status, "samples_per_second");
  const double rate = samples.value_or(number(status, "steps_per_second").value_or(0));
  return rate > 0 ? cat(rate_words(rate), samples ? " samples/s" : " steps/s") : "";
}

std::string speedup_words(const Json& status) {
  const auto speedup = shown_speedup(status);
  if (!speedup) return {};
  return cat("est. speed-up ", learns_as_alone(status) ? "" : "at most ", fixed(*speedup, 2), "x");
}

// ---- partitions ----

// `names` are the first ones of `count`.
std::string names_cell(const Json& names, std::size_t count) {
  constexpr std::size_t kMaxNamed = 12;
  std::vector<std::string> words;
  for (const Json& name : names) {
    if (name.is_string() && words.size() < kMaxNamed) words.push_back(name.get<std::string>());
  }
  if (words.empty()) return "-";
  const std::size_t more = count - std::min(count, words.size());
  return printable(cat(join(words), more > 0 ? cat(" and ", more, " more") : ""));
}

std::string copies_words(const Json& status) {
  const Json& partitions = list(status, "partitions");
  const auto is_unknown = [](const Json& partition) { return !number(partition, "copies"); };
  if (partitions.empty() || std::ranges::any_of(partitions, is_unknown)) return {};
  std::uint64_t fewest = whole_number(partitions.front(), "copies");
  for (const Json& partition : partitions)
    fewest = std::min(fewest, whole_number(partition, "copies"));
  return cat(partitions.size(), " partitions, the rarest on ", counted(fewest, "host"));
}

// Partitions with the same hosts share a row. The rows with the fewest copies come first.
std::string partitions_table(const Json& status) {
  struct Row {
    std::optional<double> copies;  // Null in an outdated status.
    std::string hosts;
    std::string computed_by;
    Json names = Json::array();
    std::uint64_t samples = 0;
  };
  std::vector<Row> rows;
  for (const Json& partition : list(status, "partitions")) {
    const std::uint64_t copies = whole_number(partition, "copies");
    const Json& hosts = list(partition, "hosts");
    const Json& computing = list(partition, "computed_by");
    const bool is_cut = computing == hosts && copies > hosts.size();
    const Row fresh{number(partition, "copies"), names_cell(hosts, copies),
                    names_cell(computing, computing.size()) + (is_cut ? ", ..." : "")};
    auto row = std::ranges::find_if(rows, [&](const Row& each) {
      return each.hosts == fresh.hosts && each.computed_by == fresh.computed_by;
    });
    if (row == rows.end()) row = rows.insert(row, fresh);
    row->names.push_back(text(partition, "name"));
    row->samples += whole_number(partition, "samples");
  }
  if (rows.empty()) return {};
  std::ranges::stable_sort(rows, {}, &Row::copies);
  constexpr auto kRight = Table::Align::Right;
  Table table(
      {{"partitions"}, {"samples", kRight}, {"copies", kRight}, {"held by"}, {"computed by"}});
  for (const Row& row : rows) {
    table.add({names_cell(row.names, row.names.size()), cat(row.samples),
               row.copies ? fixed(*row.copies, 0) : "?", row.hosts, row.computed_by});
  }
  return "\n" + table.text();
}

// ---- machines ----

// A run on one machine needs no such table.
std::string machines_table(const Json& status) {
  if (list(status, "hosts").size() < 2) return {};
  const auto numbers = [](const Json& host, const char* name) -> std::string {
    const auto show = [](const Json& each) { return each.is_number() ? each.dump() : "?"; };
    return list(host, name).empty() ? "-" : join_each(list(host, name), ",", show);
  };
  Table table({{"machine", Table::Align::Right},
               {"name"},
               {"address"},
               {"state"},
               {"workers"},
               {"shards"}});
  for (const Json& host : list(status, "hosts")) {
    const std::string address = text(host, "address");
    const double first = number(host, "first_worker").value_or(0);
    const double count = number(host, "workers").value_or(0);
    table.add({fixed(number(host, "id").value_or(0), 0), text(host, "name"),
               address.empty() ? "-" : address,
               field(host, "leader") == true ? "leader" : text(host, "presence"),
               cat(fixed(first, 0), count > 1 ? cat("-", fixed(first + count - 1, 0)) : ""),
               numbers(host, "shards")});
  }
  return table.text() + "\n";
}

std::string workers_table(const Json& status) {
  constexpr auto kRight = Table::Align::Right;
  const bool has_samples = number(status, "samples_per_second").has_value();
  Table table({{"worker", kRight},
               {"host"},
               {"device"},
               {"state"},
               {"steps", kRight},
               {has_samples ? "samples/s" : "steps/s", kRight},
               {"share", kRight},
               {"memory", kRight},
               {"last seen", kRight}});
  const auto whole = [](double value) { return fixed(value, 0); };
  for (const Json& worker : list(status, "workers")) {
    const auto cell = [&](const char* name, const auto& words) -> std::string {
      const std::optional<double> value = number(worker, name);
      return value ? words(*value) : "-";
    };
    const std::string device = text(worker, "device");
    table.add({cell("rank", whole), text(worker, "host"), device.empty() ? "-" : device,
               state_words(text(worker, "state")), cell("steps", whole),
               cell(has_samples ? "samples_per_second" : "steps_per_second", rate_words),
               cell("samples_share", whole_percent), cell("memory_bytes", bytes_text),
               cell("heard_seconds", [](double ago) { return cat(rough_duration(ago), " ago"); })});
  }
  return table.text();
}

// The sum over the workers of one machine, or a single worker.
struct WorkerGroup {
  std::string name;
  std::size_t workers = 0;
  std::map<WorkerCondition, std::size_t> conditions = {};  // Number of workers in each.
  std::optional<double> share = {};                        // of all samples so far
  std::optional<double> samples_per_second = {};
  double waiting_seconds = 0;
  double seconds = 0;
  bool has_alert = false;
};

std::vector<WorkerGroup> worker_groups(const Json& status, bool by_machine) {
  std::set<double> alerted;
  for (const Json& alert : list(status, "alerts")) {
    if (field(alert, "active") == true) alerted.insert(number(alert, "rank").value_or(-1));
  }
  std::vector<WorkerGroup> groups;
  std::map<std::string, std::size_t> places;
  for (const Json& worker : list(status, "workers")) {
    const double rank = number(worker, "rank").value_or(0);
    const std::string name = by_machine ? text(worker, "host") : cat("worker ", fixed(rank, 0));
    if (name.empty()) continue;  // This worker has not arrived yet.
    const auto [place, is_new] = places.try_emplace(name, groups.size());
    if (is_new) groups.push_back({.name = first_columns(name, 24)});
    WorkerGroup& group = groups[place->second];
    const auto add = [&](std::optional<double>& sum, const char* key) {
      if (const auto value = number(worker, key)) sum = sum.value_or(0) + *value;
    };
    add(group.share, "samples_share");
    add(group.samples_per_second, "samples_per_second");
    group.waiting_seconds += number(field(worker, "seconds"), "waiting").value_or(0);
    group.seconds += total_seconds(worker);
    ++group.workers;
    ++group.conditions[condition_of(worker)];
    group.has_alert |= alerted.contains(rank);
  }
  return groups;
}

std::string absence_words(const WorkerGroup& group) {
  std::vector<std::string> parts;
  for (const auto& [condition, count] : group.conditions) {
    if (condition == WorkerCondition::Working) continue;
    parts.push_back(cat(count == group.workers ? "" : cat(count, " "), to_string(condition)));
  }
  return join(parts);
}

// ---- the block ----

// Parameters of the escape sequence SGR.
constexpr std::string_view kSgrBold = "1";
constexpr std::string_view kSgrDim = "2";
constexpr std::string_view kSgrGreen = "32";
constexpr std::string_view kSgrYellow = "33";
constexpr std::string_view kSgrCyan = "36";

// A BlockLine never reaches the window's last column, where terminals differ.
class BlockLine {
 public:
  explicit BlockLine(const Window& window)
      : window_(window), room_(std::max<std::size_t>(window.columns, 1) - 1) {}

  // Cuts the words if they do not fit.
  BlockLine& add(std::string_view words, std::string_view style = {}) {
    std::string shown = window_.has_unicode ? printable(words) : in_ascii(printable(words));
    if (columns_of(shown) > room_) {
      shown = room_ > 3 ? first_columns(shown, room_ - 3) + "..." : "";
    }
    room_ -= columns_of(shown);
    const bool is_styled = window_.has_color && !style.empty() && !shown.empty();
    text_ += is_styled ? cat("\x1b[", style, "m", shown, "\x1b[0m") : shown;
    return *this;
  }
  // Leaves the words out if they do not fit, because half a number would mislead.
  BlockLine& add_cell(std::string_view words, std::string_view style = {}) {
    if (!words.empty() && columns_of(words) + 2 <= room_) add("  ").add(words, style);
    return *this;
  }
  BlockLine& add_bar(double share, std::size_t width, std::string_view style) {
    if (width + 2 > room_) return *this;
    const auto full = static_cast<std::size_t>(
        std::lround(std::clamp(share, 0.0, 1.0) * static_cast<double>(width)));
    std::string done, rest;
    for (std::size_t i = 0; i < full; ++i) done += window_.has_unicode ? "━" : "#";
    for (std::size_t i = full; i < width; ++i) rest += window_.has_unicode ? "─" : "-";
    return add("  ").add(done, style).add(rest, kSgrDim);
  }
  std::size_t room() const { return room_; }
  const std::string& str() const { return text_; }

 private:
  const Window& window_;
  std::size_t room_;
  std::string text_;
};

std::string block_headline(const Json& status, const Window& window) {
  constexpr std::size_t kWordsBehindBar = 44;  // A fixed reserve keeps the bar's width steady.
  BlockLine line(window);
  const RunState state = run_state(status, {}, 0);
  line.add("paceline", kSgrBold)
      .add(" ")
      .add(state.text, state.name == "training" && state.tone == "good" ? kSgrGreen : kSgrYellow);
  const auto progress = number(status, "progress");
  if (progress && line.room() >= 26) {
    const std::size_t spare = line.room() - std::min(line.room(), kWordsBehindBar);
    line.add_bar(*progress, std::clamp<std::size_t>(spare, 8, 40), kSgrGreen);
  }
  line.add_cell(progress_words(status), kSgrBold).add_cell(step_words(status));
  line.add_cell(time_left_words(status));
  const double seconds = number(status, "seconds").value_or(0);
  if (!progress && seconds > 0) line.add_cell(cat("elapsed ", rough_duration(seconds)));
  return line.str();
}

std::string block_metrics(const Json& status, const Window& window) {
  BlockLine line(window);
  line.add_cell(loss_words(status), kSgrBold);
  line.add_cell(speedup_words(status), kSgrBold);
  line.add_cell(accuracy_words(status)).add_cell(speed_words(status));
  if (step_words(status).empty()) return line.str();  // The run has not chosen yet.
  const std::string mode = text(status, "mode");
  return line.add_cell(mode.empty() ? text(status, "policy") : cat("mode ", mode), kSgrDim).str();
}

// Returns a line for each machine. A run on one machine gets a line for each worker instead.
std::vector<std::string> block_machines(const Json& status, const Window& window,
                                        std::size_t max_lines) {
  std::vector<WorkerGroup> groups = worker_groups(status, true);
  const bool by_machine = groups.size() > 1;
  if (!by_machine) groups = worker_groups(status, false);
  const std::size_t all = groups.size();
  if (all > max_lines) {
    if (max_lines < 2) return {};
    std::stable_partition(groups.begin(), groups.end(), std::mem_fn(&WorkerGroup::has_alert));
    groups.resize(max_lines - 1);
  }
  std::vector<std::vector<std::string>> rows;
  for (const WorkerGroup& group : groups) {
    const auto& rate = group.samples_per_second;
    rows.push_back({cat(group.name, group.workers > 1 ? cat(" (", group.workers, ")") : ""),
                    group.share ? cat(whole_percent(*group.share), " of samples") : "",
                    rate ? cat(rate_words(*rate), "/s") : "",
                    group.seconds > 0
                        ? cat("waiting ", whole_percent(group.waiting_seconds / group.seconds))
                        : ""});
  }
  for (std::size_t column = 0; column < 4; ++column) {
    align_cells(rows, column, column == 1 || column == 2);
  }
  std::vector<std::string> lines;
  for (std::size_t i = 0; i < groups.size(); ++i) {
    BlockLine line(window);
    line.add("  ").add(rows[i][0], groups[i].has_alert ? kSgrYellow : "");
    if (groups[i].share && window.columns >= 70) line.add_bar(*groups[i].share, 10, kSgrCyan);
    line.add_cell(rows[i][1]);
    if (const std::string absence = absence_words(groups[i]); !absence.empty()) {
      line.add_cell(absence, kSgrYellow);
    } else {
      line.add_cell(rows[i][2]).add_cell(rows[i][3], kSgrDim);
    }
    lines.push_back(line.str());
  }
  if (all > groups.size()) {
    const std::string rest =
        cat("and ", all - groups.size(), by_machine ? " more machines" : " more workers");
    lines.push_back(BlockLine(window).add_cell(rest, kSgrDim).str());
  }
  return lines;
}

// Returns the newest active alerts. Their whole texts stand above the block.
std::vector<std::string> block_alerts(const Json& status, const Window& window,
                                      std::size_t max_alerts) {
  std::vector<std::string> texts;
  for (const Json& alert : list(status, "alerts")) {
    if (field(alert, "active") == true) texts.push_back(text(alert, "text"));
  }
  const std::size_t hidden = texts.size() - std::min(texts.size(), max_alerts);
  std::vector<std::string> lines;
  for (std::size_t i = hidden; i < texts.size(); ++i) {
    const std::string more = i == hidden && hidden > 0 ? cat("(", hidden, " more) ") : "";
    lines.push_back(BlockLine(window).add(cat("! ", more, texts[i]), kSgrYellow).str());
  }
  return lines;
}

// ---- alerts ----

core::Topic topic_of_alert(const Json& alert) {
  using enum core::Topic::Kind;
  const std::string kind = text(alert, "kind");
  core::Topic topic;
  if (kind == "lost") topic.kind = Lost;
  if (kind == "silent") topic.kind = Silent;
  if (kind == "checkpoint") topic.kind = Checkpoint;
  if (const auto rank = number(alert, "rank"); rank >= 0 && rank <= UINT32_MAX)
    topic.rank = static_cast<std::uint32_t>(*rank);
  return topic;
}

// Returns true if a notice repeats the alert's text, or has its topic.
bool reports_alert(std::string_view notice, core::Topic topic, const Json& alert) {
  const std::string what = text(alert, "text");
  if (!what.empty() && notice.find(what) != notice.npos) return true;
  return topic.kind != core::Topic::Kind::None && topic == topic_of_alert(alert);
}

template <typename T>
void remember_recent(std::deque<T>& recent, const T& entry) {
  constexpr std::size_t kMaxRecent = 128;
  if (recent.size() == kMaxRecent) recent.pop_front();
  recent.push_back(entry);
}

}  // namespace

std::string progress_line(const Json& status) {
  constexpr std::size_t kMaxMachines = 8;
  const std::vector<WorkerGroup> machines = worker_groups(status, true);
  std::vector<std::string> shares;
  for (const WorkerGroup& machine : machines) {
    if (!machine.share || machines.size() == 1) continue;
    if (shares.size() == kMaxMachines) {
      shares.emplace_back("...");
      break;
    }
    const std::string absence = absence_words(machine);
    shares.push_back(cat(machine.name, " ", whole_percent(*machine.share),
                         absence.empty() ? "" : cat(" (", absence, ")")));
  }
  const std::string step = step_words(status);
  const std::string speed = speed_words(status);
  if (step.empty() && speed.empty()) return {};
  return printable(
      joined_words({step, loss_words(status), accuracy_words(status), speed, speedup_words(status),
                    time_left_words(status), shares.empty() ? "" : cat("shares ", join(shares))},
                   "  "));
}

std::string status_report(const Json& status, double offset) {
  std::string report;
  const auto line = [&](const std::string& label, std::vector<std::string> parts) {
    const std::string words = joined_words(std::move(parts), ", ");
    if (!words.empty()) report += cat(padded(label + ":", 12), printable(words), "\n");
  };
  std::vector<std::string> metrics;
  for (const auto& [name, value] : field(status, "metrics").items()) {
    metrics.push_back(metric_words(status, name.c_str()));
  }
  std::vector<std::string> shares;
  for (const char* name : kWorkerStateNames) {
    const std::optional<double> share = number(field(status, "time"), name);
    if (share > 0) shares.push_back(cat(state_words(name), " ", whole_percent(*share)));
  }
  const std::optional<double> saved = number(status, "checkpoint_age_seconds");
  line("run", {text(status, "run")});
  const std::optional<double> age = number(status, "age_seconds");
  line("phase", {text(status, "phase"),
                 age ? cat("the last status is ", rough_duration(*age), " old") : ""});
  line("elapsed", {rough_duration(offset + number(status, "seconds").value_or(0))});
  line("progress", {progress_words(status), step_words(status), time_left_words(status)});
  line("speed", {speed_words(status)});
  line("speed-up", {speedup_text(status)});
  line("plan", {text(status, "reason")});
  for (const std::string& remark : remark_lines(status)) line("note", {remark});
  line("metrics", metrics);
  line("time", shares);
  line("advice", {text(status, "advice")});
  line("data", {copies_words(status)});
  line("checkpoint", {saved ? cat(rough_duration(*saved), " ago") : ""});
  report += cat("\n", machines_table(status), workers_table(status), partitions_table(status));
  if (!list(status, "alerts").empty()) report += "\n";
  for (const std::string& alert : alert_lines(with_later_incidents(status, offset)))
    report += cat("warning: ", printable(alert), "\n");
  return report;
}

std::vector<std::string> status_block(const Json& status, std::string_view dashboard,
                                      const Window& window) {
  constexpr std::size_t kMaxAlertsShown = 3;
  constexpr std::size_t kMaxMachines = 8;
  // The parts get their rows in the order of their importance.
  std::size_t rows = window.rows / 2;
  const auto take = [&](std::string line) {
    if (rows == 0 || line.empty()) return std::string();
    --rows;
    return line;
  };
  std::vector<std::string> lines{take(block_headline(status, window)),
                                 take(block_metrics(status, window))};
  const auto alerts = block_alerts(status, window, std::min(kMaxAlertsShown, (rows + 1) / 2));
  rows -= alerts.size();
  const std::string address = take(BlockLine(window).add_cell(dashboard, kSgrDim).str());
  const auto machines = block_machines(status, window, std::min(kMaxMachines, rows));
  lines.insert(lines.end(), machines.begin(), machines.end());
  lines.insert(lines.end(), alerts.begin(), alerts.end());
  lines.push_back(address);
  std::erase(lines, "");
  return lines;
}

std::vector<std::string> AlertFilter::news(const Json& status) {
  std::vector<std::string> lines;
  std::set<std::string> known;
  for (const Json& alert : list(status, "alerts")) {
    const std::string what = text(alert, "text");
    const double at = number(alert, "at_seconds").value_or(0);
    const auto rank = number(alert, "rank");
    // The text of an alert may change while it lasts. All alerts before the first step have time 0.
    const std::string key =
        cat(text(alert, "kind"), " ", rank.value_or(-1), " ", at, at > 0 ? "" : what);
    if (!known.insert(key).second || known_.contains(key)) continue;
    if (text(alert, "kind") == "outdated") continue;  // An election needs no line in a log.
    // A machine that joins does not repeat the troubles that are over.
    if (!has_begun_ && field(alert, "active") == false) continue;
    const std::string fix = text(alert, "fix");
    const auto notice = std::ranges::find_if(
        notices_, [&](const Notice& each) { return reports_alert(each.text, each.topic, alert); });
    if (notice == notices_.end()) {
      lines.push_back(
          cat("warning: ", printable(what), fix.empty() ? "" : "\n  fix: ", printable(fix)));
      // The notice of a loss also says how the run goes on, so it is printed in any case.
      if (text(alert, "kind") != "lost") remember_recent(printed_, alert);
      continue;
    }
    if (notice->text.find(fix) == std::string::npos) {
      lines.push_back(
          cat("fix", rank ? cat(" for worker ", fixed(*rank, 0)) : "", ": ", printable(fix)));
    }
    notices_.erase(notice);
  }
  // A new coordinator may report no alerts for a moment.
  if (!known.empty()) known_ = std::move(known);
  has_begun_ = true;
  return lines;
}

bool AlertFilter::admits(const std::string& notice, core::Topic topic) {
  const auto alert = std::ranges::find_if(
      printed_, [&](const Json& each) { return reports_alert(notice, topic, each); });
  if (alert != printed_.end()) {
    printed_.erase(alert);
    return false;
  }
  remember_recent(notices_, Notice{notice, topic});
  return true;
}

}  // namespace paceline::monitoring
