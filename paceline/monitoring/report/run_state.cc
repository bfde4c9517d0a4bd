#include "paceline/monitoring/report/run_state.h"

#include <algorithm>
#include <cctype>
#include <set>
#include <utility>

#include "paceline/base/exit_code.h"
#include "paceline/base/text.h"
#include "paceline/monitoring/report/frame.h"

namespace paceline::monitoring {
namespace {

constexpr double kOverdueSeconds = 5;

RunState state_after(std::string_view exit, const Json& status, const Json& summary) {
  if (exit == to_string(ExitCode::Ok) && !text(status, "failure").empty())
    return {"trained", "trained, but a script has failed", "warn", true};
  if (exit == to_string(ExitCode::Ok) && field(status, "script_end_unknown") == true)
    return {"trained", "trained; the script ends on another host", "quiet", true};
  const bool is_early = !text(summary.is_object() ? summary : status, "early_stop").empty();
  if (exit == to_string(ExitCode::Ok))
    return {"finished", is_early ? "finished early" : "finished", "good", true};
  if (exit == to_string(ExitCode::Interrupted) || exit == to_string(ExitCode::Terminated))
    return {"stopped", "stopped", "quiet", true};
  return {"failed", "failed", "bad", true};
}

// Returns the number of hosts that must still join before the first step.
std::uint64_t missing_hosts(const Json& status) {
  const Json& hosts = list(status, "hosts");
  if (hosts.empty() || number(status, "seconds") > 0) return 0;
  const auto active = static_cast<std::uint64_t>(std::ranges::count_if(
      hosts, [](const Json& host) { return field(host, "presence") == "active"; }));
  const std::uint64_t wanted = whole_number(status, "min_hosts");
  return wanted - std::min(wanted, active);
}

bool is_behind(WorkerCondition condition) {
  return condition == WorkerCondition::Late || condition == WorkerCondition::CatchingUp;
}

// A run may train on without a stalled worker, but it is not healthy then.
RunState training_state(const Json& status) {
  const auto behind = std::ranges::count_if(
      list(status, "workers"), [](const Json& worker) { return is_behind(condition_of(worker)); });
  if (behind > 0) {
    const std::string workers = counted(static_cast<std::size_t>(behind), "worker");
    return {"training", cat("training, ", workers, " late"), "warn"};
  }
  const bool has_alert = std::ranges::any_of(
      list(status, "alerts"), [](const Json& alert) { return field(alert, "active") != false; });
  return {"training", "training", has_alert ? "warn" : "good"};
}

// All workers go at the end of a run, so their last condition says nothing.
Json worker_state_json(const Json& worker, const RunState& run, bool has_alert) {
  using enum WorkerCondition;
  WorkerCondition condition = condition_of(worker);
  if (condition == Starting && has_alert) condition = Away;  // It was lost before its first step.
  if (run.is_over && condition != Idle) condition = Working;
  const bool is_unheard = condition == Starting || condition == Away || condition == Unknown;
  const bool is_quiet = is_unheard || run.is_over;
  const bool needs_attention = is_behind(condition) || (has_alert && !is_unheard);
  const std::string_view calm_tone = is_quiet ? "quiet" : "good";
  return {{"name", worker_name(worker)},
          {"text", has_alert && condition == Working ? "see the alert" : to_string(condition)},
          {"tone", needs_attention ? "warn" : calm_tone},
          {"absent", condition == Starting || condition == Away},
          {"behind", is_behind(condition)}};
}

}  // namespace

RunState run_state(const Json& status, const Json& summary, std::optional<double> stale_seconds) {
  // The summary of a simulation has no exit.
  if (summary.is_object())
    return state_after(summary.contains("exit") ? text(summary, "exit") : "ok", status, summary);
  if (const std::string exit = text(status, "exit"); !exit.empty())
    return state_after(exit, status, summary);
  if (!stale_seconds) return {"unknown", "outcome unknown", "quiet", true};

  const std::string phase = status.contains("phase") ? text(status, "phase") : "starting";
  if (phase == "done") return {"finishing", "finishing", "quiet"};  // It may have failed.
  if (phase == "training" && *stale_seconds > kOverdueSeconds) return {"overdue", "silent", "warn"};
  if (const std::uint64_t missing = phase == "training" ? 0 : missing_hosts(status); missing > 0) {
    const std::uint64_t wanted = whole_number(status, "min_hosts");
    return {"waiting", cat("waiting for ", missing, " of ", wanted, " hosts"), "warn"};
  }
  if (phase == "training") return training_state(status);
  return {phase, phase, phase == "waiting" || phase == "silent" ? "warn" : "good"};
}

Json find_worker(const Json& status, const Json& rank) {
  for (const Json& worker : list(status, "workers")) {
    if (field(worker, "rank") == rank) return worker;
  }
  return nullptr;
}

WorkerCondition condition_of(const Json& worker) {
  using enum WorkerCondition;
  if (field(worker, "present") == false) return field(worker, "steps") == 0 ? Starting : Away;
  const std::string state = text(worker, "state");
  if (state == "unknown") return Unknown;
  if (state == "late") return Late;
  if (state == "catching_up") return CatchingUp;
  return field(worker, "idle") == true ? Idle : Working;
}

std::string_view to_string(WorkerCondition condition) {
  constexpr std::string_view kWords[] = {"starting",    "away",    "idle", "late",
                                         "catching up", "unknown", ""};
  return kWords[static_cast<std::size_t>(condition)];
}

std::string worker_name(const Json& worker) {
  std::string name = cat("worker ", fixed(number(worker, "rank").value_or(0), 0));
  const std::string machine = text(worker, "machine");
  if (machine.empty() || machine == name) return name;
  return cat(name, " on ", machine.substr(0, machine.find(" #")));  // It may end with the rank.
}

double total_seconds(const Json& worker) {
  double total = 0;
  for (const char* state : kWorkerStateNames)
    total += number(field(worker, "seconds"), state).value_or(0);
  return total;
}

Json state_json(const Json& status, const Json& summary, std::optional<double> stale_seconds) {
  RunState run = run_state(status, summary, stale_seconds);
  std::set<double> alerted;  // An alert without a rank counts as -1.
  for (const Json& alert : list(status, "alerts")) {
    if (field(alert, "active") != false) alerted.insert(number(alert, "rank").value_or(-1));
  }
  Json workers = list_of(list(status, "workers"), [&](const Json& worker) {
    return worker_state_json(worker, run, alerted.contains(number(worker, "rank").value_or(0)));
  });
  const bool is_current = !run.is_over && run.tone == "good";
  if (!run.text.empty())
    run.text[0] = static_cast<char>(std::toupper(static_cast<unsigned char>(run.text[0])));
  return {{"name", run.name},
          {"text", run.text},
          {"tone", is_current ? "good.live" : run.tone},
          {"over", run.is_over},
          {"calm", is_current && alerted.empty()},
          {"workers", std::move(workers)}};
}

}  // namespace paceline::monitoring
