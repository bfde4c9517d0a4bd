#include "paceline/parameter_server/coordinator/membership/partition_watch.h"

#include <algorithm>
#include <set>

#include "paceline/base/text.h"

namespace paceline::parameter_server {
namespace {

// A worker is away for a moment when it restarts, or looks for a new coordinator.
constexpr Duration kLossCountsAfter = std::chrono::seconds(2);

}  // namespace

// A method without groups gives any partition to any worker that it employs.
bool PartitionWatch::computes(WorkerId worker, std::uint32_t partition) const {
  if (strategy_.is_spare(worker)) return false;
  const std::span<const std::uint32_t> partitions = strategy_.partitions_of(worker);
  return partitions.empty() || std::ranges::binary_search(partitions, partition);
}

std::vector<core::PartitionStats> PartitionWatch::count_copies() const {
  std::vector<core::PartitionStats> partitions;
  for (std::uint32_t p = 0; p < holders_.sizes().size(); ++p)
    partitions.push_back({holders_.name_of(p), holders_.sizes()[p]});
  std::vector<std::set<const core::Machine*>> hosts(partitions.size());
  for (const bool is_computing : {true, false}) {
    for (const WorkerId worker : roster_.ready_workers()) {
      for (const std::uint32_t p : holders_.of(worker)) {
        if (computes(worker, p) != is_computing) continue;
        if (!hosts[p].insert(roster_.machines().of(worker)).second) continue;
        if (++partitions[p].copies > core::PartitionStats::kMaxListed) continue;
        partitions[p].holders.push_back(worker);
        if (is_computing) partitions[p].computed_by.push_back(worker);
      }
    }
  }
  return partitions;
}

std::optional<core::Stop> PartitionWatch::tick() {
  const Time now = out_.now();
  if (!std::exchange(has_ticked_, true)) confirmed_at_ = now;
  std::vector<core::PartitionStats> counted = count_copies();
  if (counted.empty()) return std::nullopt;
  const auto has_kept_its_copies = [](const core::PartitionStats& is,
                                      const core::PartitionStats& was) {
    return is.copies >= was.copies;
  };
  std::vector<core::PartitionStats> before = stats_.partitions;
  before.resize(counted.size());
  const bool is_new_wait = missing_.empty() && !holders_.missing(roster_.ready_workers()).empty();
  const bool is_loss = is_new_wait || !std::ranges::equal(counted, before, has_kept_its_copies);
  if (!is_loss || now - confirmed_at_ >= kLossCountsAfter) {
    confirmed_at_ = now;
    stats_.partitions = std::move(counted);
    report(before);
  }
  if (missing_.empty() || now - missing_since_ < options_.quorum.timeout) return std::nullopt;
  return core::Stop{ExitCode::Failed,
                    cat("no host has brought ", holders_.describe(missing_), " within ",
                        seconds_text(options_.quorum.timeout),
                        "; start or resume the run with that data. To wait longer, add --set "
                        "cluster.join_timeout=SECONDS")};
}

void PartitionWatch::report(const std::vector<core::PartitionStats>& before) {
  std::vector<std::uint32_t> last_copies;
  std::vector<std::uint32_t> missing;
  for (std::uint32_t p = 0; p < before.size(); ++p) {
    const std::uint32_t copies = stats_.partitions[p].copies;
    if (copies == 1 && before[p].copies > 1) last_copies.push_back(p);
    if (copies == 0) missing.push_back(p);
  }
  if (!last_copies.empty()) {
    out_.log(core::Level::Warning,
             cat("only one host is left with ", holders_.describe(last_copies),
                 ". If it stalls or fails, the run waits. Join another host with "
                 "that data"));
  }
  if (missing == missing_) return;
  if (missing_.empty()) {
    missing_since_ = out_.now();
    wants_checkpoint_ = true;
  }
  const Duration left = options_.quorum.timeout - (out_.now() - missing_since_);
  out_.log(core::Level::Warning,
           missing.empty() ? "waiting is over, because each partition has a host now"
                           : cat("no host of the run holds ", holders_.describe(missing),
                                 ". The run waits up to ", fixed(to_seconds(left), 0),
                                 " s for a host that joins with that data (cluster.join_timeout)"));
  missing_ = std::move(missing);
}

}  // namespace paceline::parameter_server
