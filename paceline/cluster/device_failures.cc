#include "paceline/cluster/device_failures.h"

#include <algorithm>

#include "paceline/base/text.h"

namespace paceline::cluster {
namespace {

// Between two steps, all scripts run the same code on the same data, such as a validation. Before
// the first step, two GPUs may just have the same broken driver.
bool share_samples(const DeviceFailed& one, const DeviceFailed& other) {
  if (one.training != other.training || one.step != other.step) return false;
  if (one.begin == one.end && other.begin == other.end) return one.step > 0;
  return std::max(one.begin, other.begin) < std::min(one.end, other.end);
}

// Returns another worker whose device has failed on samples of `worker`, or null.
const WorkerReport* find_same_failure(const ClusterMap& map, const Reports& reports,
                                      const WorkerReport& worker) {
  if (!worker.device_failure) return nullptr;
  for (const Host& host : map.hosts) {
    const HostReport* const report = reports.of(host.id);
    if (report == nullptr) continue;
    for (const WorkerReport& other : report->workers) {
      if (other.node == worker.node || !other.device_failure) continue;
      if (share_samples(*worker.device_failure, *other.device_failure)) return &other;
    }
  }
  return nullptr;
}

}  // namespace

std::optional<RunEnd> find_script_fault(const ClusterMap& map, const Reports& reports) {
  const std::optional<HostId> main = map.host_of(worker_node({map.main_worker}));
  const HostReport* const report = main ? reports.of(*main) : nullptr;
  if (report == nullptr) return std::nullopt;
  for (const WorkerReport& worker : report->workers) {
    const WorkerReport* const other = find_same_failure(map, reports, worker);
    if (other == nullptr) continue;
    return RunEnd{ExitCode::Failed,
                  cat("the script has failed: ", to_string(worker.node), " and ",
                      to_string(other->node), " got a device error on the same samples. ",
                      "To find the line, run the script with CUDA_LAUNCH_BLOCKING=1")};
  }
  return std::nullopt;
}

}  // namespace paceline::cluster
