#include "paceline/parameter_server/coordinator/partitioned_group.h"

#include <algorithm>
#include <numeric>
#include <set>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/text.h"

namespace paceline::core::ps {

PartitionedGroup::PartitionedGroup(Run run, protocol::Coding coding) : run_(std::move(run)) {
  const CodeLibrary& codes = *run_.options.codes;
  const auto adopt = [&](protocol::Coding chosen) {
    chosen.seed = run_.options.seed;
    chosen.has_plain_pushes = run_.options.stream_unit == StreamUnit::Batches;
    return !chosen.partitions.empty() && plan(codes, std::move(chosen));
  };
  if (adopt(std::move(coding)) && code().partitions() == run_.partitions) return;
  std::vector<std::uint32_t> all(run_.partitions);
  std::iota(all.begin(), all.end(), 0U);
  const bool is_made = adopt({.spec = run_.spec, .workers = 1, .partitions = {all}});
  PACELINE_CHECK(is_made, "the configuration's code was checked");
}

bool PartitionedGroup::has(WorkerId worker) const {
  const std::optional<std::uint32_t> slot = slot_in(coding(), worker);
  return slot && !run_.holders.lacks(worker, coding().partitions[*slot]);
}

bool PartitionedGroup::works_with(std::span<const WorkerId> available) const {
  std::set<std::uint32_t> computed;
  for (const WorkerId worker : available) {
    if (!has(worker)) continue;
    const std::vector<std::uint32_t>& partitions = coding().partitions[*slot_in(coding(), worker)];
    computed.insert(partitions.begin(), partitions.end());
  }
  return computed.size() == run_.partitions;
}

bool PartitionedGroup::could_improve(std::span<const WorkerId> available) const {
  return remake(available)->coding().workers > count_among(available);
}

std::unique_ptr<CodeGroup> PartitionedGroup::remake(std::span<const WorkerId> workers) const {
  workers = workers.first(std::min(workers.size(), kMaxCodeWorkers));
  std::vector<std::vector<std::uint32_t>> holdings;
  std::vector<std::uint32_t> hosts;
  for (const WorkerId worker : workers) {
    holdings.push_back(run_.holders.of(worker));
    hosts.push_back(run_.holders.host_of(worker));
  }
  return std::make_unique<PartitionedGroup>(
      run_, run_.options.codes->place(run_.spec, run_.holders.sizes(), workers, holdings,
                                      std::move(hosts)));
}

std::optional<std::string> PartitionedGroup::weakness() const {
  const std::uint32_t wanted = run_.options.codes->repetition_stragglers(run_.spec) + 1;
  std::set<std::uint32_t> exposed;
  for (const std::vector<std::uint32_t>& partitions : coding().partitions) {
    if (std::ranges::count(coding().partitions, partitions) < wanted)
      exposed.insert(partitions.begin(), partitions.end());
  }
  if (exposed.empty()) return std::nullopt;
  return cat(run_.spec, " needs groups of ", wanted, " hosts with the same partitions. Fewer have ",
             run_.holders.describe(std::vector(exposed.begin(), exposed.end())),
             ", so a straggler there may delay the run");
}

}  // namespace paceline::core::ps
