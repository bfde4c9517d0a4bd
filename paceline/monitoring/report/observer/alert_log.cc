#include "paceline/monitoring/report/observer/alert_log.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::monitoring {
namespace {

constexpr double kRecentAlert = 60;  // seconds
// Least seconds that an alert stays, so that people see it even if the worker is back at once.
constexpr double kShortestAlert = 10;

bool is_in_run(const core::RunStats& stats, std::size_t rank) {
  return rank < stats.workers.size() && stats.workers[rank].state != core::WorkerStats::State::Out;
}

StatusAlert alert_of(const core::Alert& warning, double seconds, const core::RunStats& stats) {
  const std::uint32_t rank = warning.worker.value;
  StatusAlert alert{std::string(to_string(warning.kind)), rank, warning.text,
                    warning.kind == core::AlertKind::Memory
                        ? "Free some memory on that machine, or start fewer workers on it"
                        : cat("Read logs/worker-", rank, ".log on that machine"),
                    to_seconds(warning.at)};
  if (!warning.fix.empty()) alert.fix = warning.fix;
  const bool lasts = warning.kind == core::AlertKind::Difference && is_in_run(stats, rank);
  alert.is_active =
      lasts || (stats.phase != core::Phase::Done && seconds - alert.at < kRecentAlert);
  return alert;
}

std::string fix_of(const core::Failure& failure) {
  using Cause = core::FailureCause;
  const std::string log = cat("logs/", to_string(failure.node.role), "-", failure.node.index,
                              ".log in the run's folder");
  if (failure.cause == Cause::Silence || failure.cause == Cause::Connection) {
    return "Check that machine and its network. If Paceline has ended there, start it again";
  }
  if (failure.node.role != Role::Worker) return cat("If this happens again, read ", log);
  if (failure.cause == Cause::Outlier) return "Check the GPU and the memory of that machine";
  return cat(failure.cause == Cause::Signal
                 ? "Check whether that machine ran out of memory, and read "
                 : "Read ",
             log, " on that machine");
}

// A machine that joins again gets new ranks.
bool is_back(const core::Failure& failure, const core::RunStats& stats,
             std::span<const AlertLog::Worker> workers) {
  if (failure.node.role != Role::Worker) return stats.training;
  const std::size_t lost = failure.node.index;
  const double at = to_seconds(failure.at);
  if (lost >= workers.size()) return false;
  if (workers[lost].joined > at || (workers[lost].joined == at && is_in_run(stats, lost)))
    return true;
  for (std::size_t rank = lost + 1; rank < workers.size(); ++rank) {
    const bool is_same = stats.workers[rank].machine == stats.workers[lost].machine;
    if (is_same && workers[rank].added > at && workers[rank].joined) return true;
  }
  return false;
}

StatusAlert alert_of(const core::Failure& failure, double seconds, const core::RunStats& stats,
                     std::span<const AlertLog::Worker> workers) {
  const bool is_worker = failure.node.role == Role::Worker;
  const bool is_over = is_back(failure, stats, workers);
  StatusAlert alert{.kind = "lost", .at = to_seconds(failure.at)};
  if (is_worker) alert.rank = failure.node.index;
  const bool has_name = is_worker && failure.node.index < workers.size();
  alert.text = cat(has_name ? workers[failure.node.index].name : to_string(failure.node),
                   failure.cause == core::FailureCause::Outlier ? " was removed" : " was lost",
                   failure.text.empty() ? "" : ": ", failure.text);
  alert.fix = is_over && is_worker ? cat("It is back. If this happens again, read logs/worker-",
                                         failure.node.index, ".log on that machine")
                                   : fix_of(failure);
  alert.is_active =
      !is_over || (stats.phase != core::Phase::Done && seconds - alert.at < kShortestAlert);
  return alert;
}

}  // namespace

AlertLog::AlertLog(const Json& before) {
  for (const Json& each : list(before, "alerts")) {
    const std::string kind = text(each, "kind");
    if (const auto at = number(each, "at_seconds"); at && kind == "lost") {
      newest_failure_ = std::max(newest_failure_, *at);
      if (number(each, "step")) failure_steps_[*at] = whole_number(each, "step");
    }
    if (kind != "silent" && kind != "loss" && kind != "checkpoint" && kind != "network" &&
        kind != "partition" && kind != "holder" && kind != "last_copy")
      continue;
    StatusAlert alert{.kind = kind,
                      .text = text(each, "text"),
                      .fix = text(each, "fix"),
                      .at = number(each, "at_seconds").value_or(0),
                      .is_active = field(each, "active") == true};
    if (const auto rank = number(each, "rank")) alert.rank = static_cast<std::uint32_t>(*rank);
    conditions_.push_back({alert, alert.at});
  }
}

void AlertLog::note_failures(std::span<const core::Failure> failures, std::uint64_t step) {
  if (failures.empty() || to_seconds(failures.back().at) <= newest_failure_) return;
  newest_failure_ = to_seconds(failures.back().at);
  if (failure_steps_.size() >= kMaxAlerts) failure_steps_.erase(failure_steps_.begin());
  failure_steps_[newest_failure_] = step;
}

void AlertLog::raise(StatusAlert alert) {
  const double seconds = alert.at;
  for (Condition& known : conditions_) {
    if (known.alert.kind != alert.kind || known.alert.rank != alert.rank) continue;
    if (!known.alert.is_active && seconds - known.held > kRecentAlert) continue;
    alert.at = known.alert.at;
    known = {std::move(alert), seconds};
    return;
  }
  if (conditions_.size() >= kMaxAlerts) {
    const auto over = std::ranges::find_if(
        conditions_, [](const Condition& each) { return !each.alert.is_active; });
    if (over == conditions_.end()) return;
    conditions_.erase(over);
  }
  conditions_.push_back({std::move(alert), seconds});
}

void AlertLog::clear(std::string_view kind, std::optional<std::uint32_t> rank) {
  for (Condition& known : conditions_) {
    if (known.alert.kind == kind && known.alert.rank == rank) known.alert.is_active = false;
  }
}

bool AlertLog::is_active(std::string_view kind, std::optional<std::uint32_t> rank) const {
  return std::ranges::any_of(conditions_, [&](const Condition& known) {
    return known.alert.kind == kind && known.alert.rank == rank && known.alert.is_active;
  });
}

Json AlertLog::to_json(double seconds, const core::RunStats& stats,
                       std::span<const Worker> workers) const {
  std::vector<StatusAlert> alerts;
  for (const core::Alert& warning : stats.alerts)
    alerts.push_back(alert_of(warning, seconds, stats));
  const std::span failures(stats.failures);
  for (const core::Failure& failure : failures.last(std::min(failures.size(), kMaxAlerts))) {
    StatusAlert& alert = alerts.emplace_back(alert_of(failure, seconds, stats, workers));
    const auto step = failure_steps_.find(alert.at);
    if (alert.rank && step != failure_steps_.end()) alert.step = step->second;
  }
  for (const Condition& known : conditions_) alerts.push_back(known.alert);
  std::ranges::stable_sort(alerts, {}, &StatusAlert::at);
  while (alerts.size() > kMaxAlerts) {
    const auto over = std::ranges::find(alerts, false, &StatusAlert::is_active);
    alerts.erase(over == alerts.end() ? alerts.begin() : over);
  }
  return list_of(alerts, [&](const StatusAlert& alert) -> Json {
    const bool is_known = alert.rank && *alert.rank < workers.size();
    return {{"kind", alert.kind},
            {"rank", or_null(alert.rank)},
            {"machine", is_known ? or_null(workers[*alert.rank].machine) : Json()},
            {"text", alert.text},
            {"fix", alert.fix},
            {"at_seconds", alert.at},
            {"step", or_null(alert.step)},
            {"active", alert.is_active}};
  });
}

}  // namespace paceline::monitoring
