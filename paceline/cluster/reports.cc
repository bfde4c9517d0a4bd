#include "paceline/cluster/reports.h"

#include <algorithm>
#include <set>

#include "paceline/cluster/children.h"

namespace paceline::cluster {
namespace {

void shorten(std::string& text) { text = text.substr(0, kMaxReportText); }

void make_sound(std::optional<RunEnd>& end) {
  if (!end) return;
  shorten(end->why);
  end->model_folder.clear();
  if (to_string(end->exit_code).empty()) end->exit_code = ExitCode::Failed;
}

bool is_current(const ClusterMap& map, const ServerReport& server) {
  return server.index < map.shards.size() && server.generation == map.generation;
}

// Keeps only the entries about processes that the map puts on this host. So a host cannot report
// the death of another host's worker.
HostReport own_part(const ClusterMap& map, const Host& host, const HostReport& said) {
  HostReport report{.script_end = said.script_end,
                    .stop = said.stop,
                    .is_leaving = said.is_leaving,
                    .is_unfit = said.is_unfit,
                    .checkpoint = said.checkpoint,
                    .is_disk_full = said.is_disk_full};
  make_sound(report.script_end);
  make_sound(report.stop);
  const auto has_worker = [&](NodeId node) {
    return node.role == Role::Worker && node.index >= host.first_worker &&
           node.index - host.first_worker < host.offer.workers;
  };
  for (const ScriptFailure& failure : said.script_failures) {
    if (!has_worker(failure.node) || report.script_failures.size() == kMaxScriptFailures) continue;
    shorten(report.script_failures.emplace_back(failure).why);
  }
  std::set<NodeId> seen;
  for (const WorkerReport& worker : said.workers) {
    const NodeId node = worker.node;
    const bool is_own = node == kEvaluator ? host.id == map.leader : has_worker(node);
    if (!is_own || !seen.insert(node).second) continue;
    report.workers.push_back(worker);
    shorten(report.workers.back().last.cause);
  }
  for (const ServerReport& server : said.servers) {
    if (!is_current(map, server) || map.shards[server.index] != host.id) continue;
    if (!seen.insert(server_node(server.index)).second) continue;
    report.servers.push_back(server);
    if (server.death) shorten(report.servers.back().death->cause);
  }
  return report;
}

core::ProcessDied ended_before(NodeId node) {
  return {.node = node, .cause = "it has ended before"};
}

}  // namespace

core::ProcessDied process_died(NodeId node, const Death& death, bool returns) {
  return {node, static_cast<int>(death.exit_code), static_cast<int>(death.signal), death.cause,
          returns};
}

bool Reports::take(const ClusterMap& map, HostId from, HostReport report) {
  using State = WorkerReport::State;
  const Host* const host = map.find(from);
  if (host == nullptr || report.term != map.stamp.term) return false;
  Entry& entry = hosts_[from];
  if (report.number <= entry.number) return false;
  entry.number = report.number;
  entry.heard = turn_.now;
  report = own_part(map, *host, report);
  if (report == entry.report) return false;
  for (const WorkerReport& worker : report.workers) {
    const WorkerReport* const before = of_worker(from, worker.node);
    if (worker.deaths <= (before != nullptr ? before->deaths : 0)) continue;
    // The worker runs again already. The coordinator would take a late report of the old process's
    // death for a death of the new process.
    if (worker.state == State::Runs && !worker.out_of_memory) continue;
    if (!entry.report) {
      if (worker.state == State::Gone) deaths_[worker.node] = ended_before(worker.node);
      continue;
    }
    deaths_[worker.node] = process_died(worker.node, worker.last, worker.state != State::Gone);
    deaths_[worker.node].out_of_memory = worker.out_of_memory;
  }
  entry.report = std::move(report);
  return true;
}

void Reports::hear_all() {
  for (auto& [id, entry] : hosts_) entry.heard = turn_.now;
}

void Reports::forget(HostId host) {
  if (const auto found = hosts_.find(host); found != hosts_.end()) found->second.report.reset();
}

void Reports::forget_all_but(const ClusterMap& map) {
  std::erase_if(hosts_, [&](const auto& each) { return map.find(each.first) == nullptr; });
  // Another host may get these ranks.
  std::erase_if(deaths_, [&](const auto& each) { return !map.host_of(each.first); });
}

const HostReport* Reports::of(HostId host) const {
  const auto found = hosts_.find(host);
  return found != hosts_.end() && found->second.report ? &*found->second.report : nullptr;
}

const WorkerReport* Reports::of_worker(HostId host, NodeId node) const {
  const HostReport* const report = of(host);
  if (report == nullptr) return nullptr;
  const auto found = std::ranges::find(report->workers, node, &WorkerReport::node);
  return found == report->workers.end() ? nullptr : &*found;
}

const ServerReport* Reports::of_server(const ClusterMap& map, std::uint32_t index) const {
  const HostReport* const report = of(map.shards[index]);
  if (report == nullptr) return nullptr;
  const auto found = std::ranges::find(report->servers, index, &ServerReport::index);
  return found != report->servers.end() && is_current(map, *found) ? &*found : nullptr;
}

bool Reports::has_been_silent(HostId host, Duration time) {
  return turn_.has_come(hosts_.try_emplace(host, Entry{turn_.now}).first->second.heard + time);
}

void Reports::repeat_deaths() {
  std::erase_if(deaths_, [](const auto& each) { return !each.second.out_of_memory; });
  for (const auto& [id, entry] : hosts_) {
    if (!entry.report) continue;
    for (const WorkerReport& worker : entry.report->workers) {
      if (worker.state != WorkerReport::State::Gone || worker.node == kEvaluator) continue;
      deaths_.try_emplace(worker.node, ended_before(worker.node));
    }
  }
}

}  // namespace paceline::cluster
