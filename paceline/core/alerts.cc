#include "paceline/core/alerts.h"

#include <algorithm>
#include <utility>
#include <vector>

#include "paceline/base/text.h"

namespace paceline::core {
namespace {

constexpr std::size_t kMaxAlerts = 100;

}  // namespace

std::string name_of(const RunStats& stats, WorkerId worker) {
  const bool is_known =
      worker.value < stats.workers.size() && !stats.workers[worker.value].machine.empty();
  return cat("worker ", worker, is_known ? " on " + stats.workers[worker.value].machine : "");
}

void raise_alert(RunStats& stats, Outbox& out, AlertKind kind, WorkerId worker, std::string text,
                 std::string fix) {
  if (stats.alerts.size() == kMaxAlerts) stats.alerts.erase(stats.alerts.begin() + kMaxAlerts / 2);
  const bool has_begun = stats.training || stats.started != Time{};  // under any coordinator
  const Time at = has_begun ? out.now() - stats.started : Time{};
  stats.alerts.push_back({kind, worker, std::move(text), at, std::move(fix)});
  const std::string warning = text_with_fix(stats.alerts.back());
  out.log(Level::Warning, warning);
  out.send(worker_node(worker), protocol::Notice{warning});
}

std::string text_with_fix(const Alert& alert) {
  return alert.fix.empty() ? alert.text : cat(alert.text, ". ", alert.fix);
}

std::string name_partitions(std::span<const std::uint32_t> partitions) {
  constexpr std::size_t kMaxNamed = 24;
  std::vector<std::string> names;
  for (const std::uint32_t partition : partitions.first(std::min(partitions.size(), kMaxNamed)))
    names.push_back(cat(partition));
  const std::size_t more = partitions.size() - names.size();
  return cat(partitions.size() == 1 ? "partition " : "partitions ", join(names),
             more > 0 ? cat(" and ", more, " more") : "");
}

}  // namespace paceline::core
