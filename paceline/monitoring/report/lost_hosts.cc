#include "paceline/monitoring/report/lost_hosts.h"

#include <algorithm>
#include <cstdint>
#include <set>

#include "paceline/base/printable.h"
#include "paceline/base/text.h"
#include "paceline/monitoring/report/run_state.h"

namespace paceline::monitoring {
namespace {

// A living host reports why its worker has ended, so the failure then has another cause.
std::set<std::uint64_t> disconnected_workers(const Json& status,
                                             std::span<const core::Failure> failures) {
  std::set<std::uint64_t> ranks;
  for (const core::Failure& failure : failures) {
    if (failure.cause == core::FailureCause::Connection &&
        field(find_alert(status, failure), "active") == true)
      ranks.insert(failure.node.index);
  }
  return ranks;
}

// The run may end before a killed host has been silent for cluster.lost_after.
bool is_lost_host(const Json& host, const std::set<std::uint64_t>& disconnected) {
  if (field(host, "presence") != "active") return field(host, "presence") == "lost";
  const std::uint64_t first = whole_number(host, "first_worker");
  const std::uint64_t workers = whole_number(host, "workers");
  const auto is_own = [&](std::uint64_t rank) { return rank >= first && rank - first < workers; };
  return field(host, "leader") != true && workers > 0 &&
         static_cast<std::uint64_t>(std::ranges::count_if(disconnected, is_own)) == workers;
}

// Two hosts may have one name. Their workers have unique ones.
std::string unique_host_name(const Json& host, const Json& status) {
  const std::string name = text(find_worker(status, field(host, "first_worker")), "host");
  return whole_number(host, "workers") > 0 && !name.empty() ? name : text(host, "name");
}

}  // namespace

Json find_alert(const Json& status, const core::Failure& failure) {
  for (const Json& alert : list(status, "alerts")) {
    if (field(alert, "kind") == "lost" && field(alert, "rank") == failure.node.index &&
        number(alert, "at_seconds") == to_seconds(failure.at))
      return alert;
  }
  return nullptr;
}

std::vector<std::string> lost_hosts(const Json& status, std::span<const core::Failure> failures) {
  const std::set<std::uint64_t> disconnected = disconnected_workers(status, failures);
  std::vector<std::string> names;
  for (const Json& host : list(status, "hosts")) {
    if (is_lost_host(host, disconnected)) names.push_back(unique_host_name(host, status));
  }
  return names;
}

std::string lost_hosts_text(const Json& summary) {
  constexpr std::size_t kMaxNamed = 6;
  const Json& hosts = list(summary, "lost_hosts");
  std::vector<std::string> names;
  for (const Json& name : hosts) {
    if (name.is_string() && names.size() < kMaxNamed)
      names.push_back(printable(name.get<std::string>()));
  }
  if (names.empty()) return {};
  const std::size_t more = hosts.size() - names.size();
  return cat("the run has lost ", hosts.size() == 1 ? "the host " : "the hosts ", join(names),
             more > 0 ? cat(" and ", more, " more") : "");
}

}  // namespace paceline::monitoring
