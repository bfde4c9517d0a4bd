#include "paceline/core/memory_limit.h"

#include <algorithm>

#include <nlohmann/json.hpp>

#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/core/alerts.h"

namespace paceline::core {
namespace {

// Returns the samples of the script's batch, or 0 if a batch cannot be divided.
std::uint64_t batch_size(const RunStats& stats) {
  const auto start = parse_json_or_null(stats.start, kPeerJson);
  const nlohmann::ordered_json::json_pointer key("/batching/batch_size");
  return start.contains(key) && start[key].is_number_unsigned() ? start[key].get<std::uint64_t>()
                                                                : 0;
}

}  // namespace

void lower_memory_limit(RunStats& stats, Outbox& out, const ProcessDied& died) {
  const WorkerId worker{died.node.index};
  if (!died.out_of_memory || worker.value >= stats.workers.size()) return;
  std::uint64_t& limit = stats.workers[worker.value].limit;
  const std::uint64_t max_samples = limit > 0 ? limit : batch_size(stats);
  const std::uint64_t failed = *died.out_of_memory > 0 ? *died.out_of_memory : max_samples;
  std::string text = cat(name_of(stats, worker), " has run out of memory");
  std::string fix;
  if (died.returns && failed > 1) {
    limit = std::min(failed - failed / 2, limit > 0 ? limit : failed);
    text += cat(". It starts again, and takes at most ", limit,
                " samples at once. The run keeps its batch size");
  } else {
    fix = "Start fewer workers on that machine, or free some of its memory";
  }
  raise_alert(stats, out, AlertKind::Memory, worker, std::move(text), std::move(fix));
}

}  // namespace paceline::core
