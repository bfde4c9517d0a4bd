#include "paceline/monitoring/report/resumed.h"

#include <algorithm>
#include <filesystem>
#include <utility>

#include "paceline/monitoring/report/figures.h"

namespace paceline::monitoring {
namespace {

bool resumes(const ReportRun& later, const ReportRun& earlier) {
  const std::filesystem::path path = text(later.summary, "resumed");
  const std::string name = (path / "").parent_path().filename().string();
  return &later != &earlier && !name.empty() && earlier.summary.is_object() &&
         (name == earlier.name || name == text(earlier.summary, "run"));
}

// The later run's items happened `shift` seconds later than their own `time` says.
void prepend_items(Json& later, const Json& earlier, const char* name, const char* time,
                   double shift) {
  Json all = list(earlier, name);
  for (Json item : list(later, name)) {
    if (const auto at = number(item, time)) item[time] = *at + shift;
    all.push_back(std::move(item));
  }
  later[name] = std::move(all);
}

void prepend_summary(Json& later, const Json& earlier) {
  const double shift = number(earlier, "seconds").value_or(0);
  later["seconds"] = shift + number(later, "seconds").value_or(0);
  later["time"] = nullptr;  // It explains only the later run's seconds.
  const bool has_same_target = field(earlier, "target_accuracy") == field(later, "target_accuracy");
  if (has_same_target && number(earlier, "seconds_to_target")) {
    for (const char* name : {"seconds_to_target", "target_problem"})
      later[name] = field(earlier, name);
  } else if (const auto seconds = number(later, "seconds_to_target")) {
    later["seconds_to_target"] = shift + *seconds;
  }
  if (field(later, "ledger").is_object())
    later["ledger"]["before"] = field(field(earlier, "ledger"), "before");
  Json hosts = list(earlier, "lost_hosts");
  for (const Json& host : list(later, "lost_hosts")) {
    if (std::ranges::count(hosts, host) == 0) hosts.push_back(host);
  }
  later["lost_hosts"] = std::move(hosts);
  later["resumed"] = field(earlier, "resumed");
  prepend_items(later, earlier, "accuracy", "seconds", shift);
}

double own_seconds(const ReportRun& run) {
  const Json figures = figures_json(run);
  return number(figures, "own_seconds").value_or(number(figures, "seconds").value_or(0));
}

void prepend_run(ReportRun& later, const ReportRun& earlier) {
  const double run_seconds = own_seconds(earlier) + own_seconds(later);
  // Without the earlier history, the later run's clock has begun at 0.
  const double gap =
      resumed_seconds(later) > 0 ? 0 : resumed_seconds(earlier) + own_seconds(earlier);
  const Json first = with_later_incidents(earlier.summary, clock_offset(earlier));
  for (const char* name : {"alerts", "failures"})
    prepend_items(later.summary, first, name, "at_seconds", clock_offset(later) + gap);
  prepend_summary(later.summary, earlier.summary);
  later.summary["run_seconds"] = run_seconds;
  later.is_joined = true;
  if (!later.history.is_object()) return;
  // The later history has the earlier one already. The summary now begins where that one does.
  Json& clock = later.history["clock"];
  clock["resumed"] = resumed_seconds(earlier);
  clock["earlier_seconds"] = field(field(earlier.history, "clock"), "earlier_seconds");
}

}  // namespace

std::vector<ReportRun> join_resumed(std::vector<ReportRun> runs) {
  for (std::size_t i = 0; i < runs.size();) {
    const auto is_next = [&](const ReportRun& run) { return resumes(run, runs[i]); };
    // Two runs that have resumed the same one are alternatives, which the report compares.
    if (std::ranges::count_if(runs, is_next) != 1) {
      ++i;
      continue;
    }
    prepend_run(*std::ranges::find_if(runs, is_next), runs[i]);
    runs.erase(runs.begin() + static_cast<std::ptrdiff_t>(i));
  }
  return runs;
}

}  // namespace paceline::monitoring
