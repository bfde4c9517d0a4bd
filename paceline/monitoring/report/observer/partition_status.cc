#include "paceline/monitoring/report/observer/partition_status.h"

#include <algorithm>
#include <string>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/alerts.h"
#include "paceline/monitoring/report/frame.h"

namespace paceline::monitoring {
namespace {

// A new coordinator may begin to train before all workers have found it.
constexpr double kRejoinSeconds = 3;
// A host is listed by one of its workers. If that one is silent, another may still compute.
constexpr double kMinStandstill = 3;  // seconds

std::string shown_name(const core::PartitionStats& partition) {
  return valid_text(partition.name, partition.name.size());
}

bool are_all_holders_silent(const core::PartitionStats& partition, const AlertLog& alerts) {
  const auto is_silent = [&](WorkerId id) { return alerts.is_active("silent", id.value); };
  return partition.copies == partition.holders.size() &&
         std::ranges::all_of(partition.holders, is_silent);
}

}  // namespace

PartitionStatus::PartitionStatus(const Json& before)
    : waited_seconds_(number(before, "partition_wait_seconds").value_or(0)) {
  for (const Json& partition : list(before, "partitions"))
    max_copies_.push_back(whole_number<std::uint32_t>(partition, "max_copies"));
}

void PartitionStatus::watch(double seconds, double standstill, const core::RunStats& stats,
                            AlertLog& alerts) {
  is_waiting_ = false;
  if (stats.partitions.empty()) return;  // A new coordinator may not have counted them yet.
  max_copies_.resize(stats.partitions.size());
  std::vector<std::string> missing;
  std::vector<std::string> unanswered;
  std::vector<std::string> last_copies;
  for (std::size_t p = 0; p < stats.partitions.size(); ++p) {
    const core::PartitionStats& partition = stats.partitions[p];
    max_copies_[p] = std::max(max_copies_[p], partition.copies);
    if (partition.copies == 0) missing.push_back(shown_name(partition));
    if (standstill > kMinStandstill && are_all_holders_silent(partition, alerts))
      unanswered.push_back(shown_name(partition));
    if (partition.copies == 1 && max_copies_[p] > 1) last_copies.push_back(shown_name(partition));
  }
  const double last_frame = std::exchange(watched_at_, seconds).value_or(seconds);
  is_waiting_ = stats.phase <= core::Phase::Training && !(missing.empty() && unanswered.empty());
  if (is_waiting_) waited_seconds_ += std::max(0.0, seconds - last_frame);
  if (is_waiting_ && missing.empty()) {
    alerts.raise({.kind = "holder",
                  .text = cat("the run waits, because no host with ",
                              core::name_partitions(unanswered), " answers"),
                  .fix = "Check that host, or start `paceline join` on another one with that data",
                  .at = seconds});
  } else {
    alerts.clear("holder");
  }
  if (is_waiting_ && !missing.empty()) {
    alerts.raise({.kind = "partition",
                  .text = cat("no host of the run holds ", core::name_partitions(missing)),
                  .fix = "The run waits for a host with that data. Start `paceline join` there",
                  .at = seconds});
  } else {
    alerts.clear("partition");
  }

  if (stats.training && !trains_since_) trains_since_ = seconds;
  if (last_copies.empty() || stats.phase > core::Phase::Training) return alerts.clear("last_copy");
  if (!trains_since_ || seconds - *trains_since_ < kRejoinSeconds) return;
  alerts.raise({.kind = "last_copy",
                .text = cat("only one host is left with ", core::name_partitions(last_copies)),
                .fix = "If it stalls or fails, the run waits. Join another host with that data",
                .at = seconds});
}

Json PartitionStatus::to_json(const core::RunStats& stats, const Json& workers) const {
  const auto host_of = [&](WorkerId id) {
    const std::string host = id.value < workers.size() ? text(workers[id.value], "host") : "";
    return host.empty() ? cat("worker ", id) : host;
  };
  Json all = Json::array();
  for (std::size_t p = 0; p < stats.partitions.size(); ++p) {
    const core::PartitionStats& partition = stats.partitions[p];
    all.push_back({{"name", shown_name(partition)},
                   {"samples", partition.samples},
                   {"copies", partition.copies},
                   {"max_copies", max_copies_[p]},
                   {"hosts", list_of(partition.holders, host_of)},
                   {"computed_by", list_of(partition.computed_by, host_of)}});
  }
  return all;
}

}  // namespace paceline::monitoring
