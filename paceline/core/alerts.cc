#include "paceline/core/alerts.h"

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
  const Time at = has_begun ? out.real_time() - stats.started : Time{};
  stats.alerts.push_back({kind, worker, std::move(text), at, std::move(fix)});
  const std::string warning = text_with_fix(stats.alerts.back());
  out.log(Level::Warning, warning);
  out.send(worker_node(worker), protocol::Notice{warning});
}

std::string text_with_fix(const Alert& alert) {
  return alert.fix.empty() ? alert.text : cat(alert.text, ". ", alert.fix);
}

std::string name_partitions(std::span<const std::string> names) {
  constexpr std::size_t kMaxNamed = 24;
  return cat(names.size() == 1 ? "partition " : "partitions ", join_first(names, kMaxNamed));
}

std::string name_partitions(std::span<const std::uint32_t> partitions) {
  std::vector<std::string> names;
  for (const std::uint32_t partition : partitions) names.push_back(cat(partition));
  return name_partitions(names);
}

}  // namespace paceline::core
