#include "paceline/cluster/main_worker.h"

#include <algorithm>
#include <cstdint>
#include <functional>
#include <string>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/cluster/children.h"
#include "paceline/cluster/hosts.h"

namespace paceline::cluster {
namespace {

// A host does not report a worker of which it has no news.
WorkerReport report_of(const Reports& reports, HostId host, std::uint32_t rank) {
  const NodeId node = worker_node({rank});
  const WorkerReport* const report = reports.of_worker(host, node);
  return report != nullptr ? *report : WorkerReport{.node = node};
}

const Host* main_host(const ClusterMap& map) {
  const std::optional<HostId> id = map.host_of(worker_node({map.main_worker}));
  return id ? map.find(*id) : nullptr;
}

bool is_gone(const WorkerReport& worker) { return worker.state == WorkerReport::State::Gone; }
bool has_wrong_count(const WorkerReport& worker) { return worker.count == LoopCount::Wrong; }

// A new leader does not know yet whether the scripts of other hosts have ended.
bool has_yet_to_report(const ClusterMap& map, const Reports& reports, const Host& host) {
  return host.presence == Presence::Active && host.id != map.leader &&
         reports.of(host.id) == nullptr;
}

// Returns the workers that stay in the run. Those of the leader come first. The leader may be on
// its way out, so those of its successor come next.
std::vector<WorkerReport> remaining_workers(const ClusterMap& map, const Reports& reports) {
  std::vector<const Host*> hosts{map.find(map.leader)};
  if (const Host* const successor = successor_of(map, map.leader)) hosts.push_back(successor);
  const HostId second = hosts.back()->id;
  for (const Host& host : map.hosts) {
    if (host.id != map.leader && host.id != second) hosts.push_back(&host);
  }
  std::vector<WorkerReport> workers;
  for (const Host* const host : hosts) {
    if (host->presence != Presence::Active || has_yet_to_report(map, reports, *host)) continue;
    for (std::uint32_t local = 0; local < host->offer.workers; ++local)
      workers.push_back(report_of(reports, host->id, host->first_worker + local));
  }
  std::erase_if(workers, is_gone);
  return workers;
}

std::optional<RunEnd> end_of_main_script(const ClusterMap& map, const Reports& reports) {
  const Host* const host = main_host(map);
  const HostReport* const report = host != nullptr ? reports.of(host->id) : nullptr;
  if (report == nullptr || !report->script_end) return std::nullopt;
  // The owner's signal stops the run, whatever the script does.
  if (report->stop && !report->is_leaving) return std::nullopt;
  // The script of an evicted host may have got the signal too, and exited before its last step.
  if (report->is_leaving && !report_of(reports, host->id, map.main_worker).has_finished)
    return std::nullopt;
  // Ctrl+C in a script stops the run only on the owner's host.
  if (host->id != kFirstHost && is_stop_request(report->script_end->exit_code)) return std::nullopt;
  return report->script_end;
}

std::optional<RunEnd> fault_of_another_script(const ClusterMap& map, const Reports& reports) {
  const Host* const main = main_host(map);
  for (const Host& host : map.hosts) {
    const HostReport* const report = reports.of(host.id);
    if (report == nullptr || is_expelled(host) || !(host.is_trusted || &host == main)) continue;
    const auto fault = std::ranges::find_if(report->script_failures, &ScriptFailure::is_own_fault);
    if (fault == report->script_failures.end()) continue;
    const std::string why =
        cat("the script has failed on ", to_string(fault->node), ": ", fault->why);
    return RunEnd{ExitCode::Failed, why.substr(0, kMaxReportText)};
  }
  return std::nullopt;
}

}  // namespace

RunEnd end_without_count() {
  return {
      ExitCode::Failed,
      "the main worker is lost, and no other script has run every iteration of its loop. To go "
      "on after such a loss, register the loop's variables, as in state = paceline.state(step=0). "
      "If it has none, pass depends_on_iteration_count=False to prepare()"};
}

bool is_main_worker_lost(const ClusterMap& map, const Reports& reports) {
  const Host* const host = main_host(map);
  return host == nullptr || is_gone(report_of(reports, host->id, map.main_worker));
}

bool is_main_script_leaving(const ClusterMap& map, const Reports& reports) {
  const Host* const host = main_host(map);
  return host != nullptr && host->presence == Presence::Leaving &&
         report_of(reports, host->id, map.main_worker).state == WorkerReport::State::Runs;
}

std::optional<RunEnd> choose_main_worker(ClusterMap& map, const Reports& reports) {
  if (const Host* const host = main_host(map); host && host->presence == Presence::Active) {
    const WorkerReport main = report_of(reports, host->id, map.main_worker);
    if (!is_gone(main) && !has_wrong_count(main)) return std::nullopt;
  }
  const bool may_finish = is_main_script_leaving(map, reports);
  std::vector<WorkerReport> able = remaining_workers(map, reports);
  const bool has_dropped_one = std::erase_if(able, has_wrong_count) > 0;
  if (may_finish) std::erase_if(able, std::mem_fn(&WorkerReport::has_finished));
  if (!able.empty()) {
    // An untrusted host must not win the task by its own report.
    const auto counted = std::ranges::find_if(able, [&](const WorkerReport& worker) {
      const std::optional<HostId> host = map.host_of(worker.node);
      return worker.count == LoopCount::Right && host && map.find(*host)->is_trusted;
    });
    map.main_worker = (counted != able.end() ? *counted : able.front()).node.index;
    return std::nullopt;
  }
  const bool knows_all = std::ranges::none_of(
      map.hosts, [&](const Host& host) { return has_yet_to_report(map, reports, host); });
  if (has_dropped_one && knows_all && !may_finish) return end_without_count();
  return std::nullopt;
}

// The main script often has the same fault, and its traceback tells the user more. So the run first
// lets it reach its loop.
std::optional<RunEnd> find_script_end(const ClusterMap& map, const Reports& reports) {
  std::optional<RunEnd> end = end_of_main_script(map, reports);
  if (end ? end->exit_code != ExitCode::Ok : map.stage == Stage::New) return end;
  const std::optional<RunEnd> fault = fault_of_another_script(map, reports);
  return fault ? fault : end;
}

}  // namespace paceline::cluster
