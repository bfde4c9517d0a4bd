#include "paceline/parameter_server/coordinator/partitioned_group.h"

#include <algorithm>
#include <map>
#include <numeric>
#include <set>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/text.h"

namespace paceline::parameter_server {

PartitionedGroup::PartitionedGroup(Run run, protocol::Coding coding) : run_(std::move(run)) {
  const CodeLibrary& codes = *run_.options.codes;
  const auto adopt = [&](protocol::Coding chosen) {
    chosen.seed = run_.options.seed;
    chosen.has_plain_pushes = run_.has_plain_pushes;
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

// Regrouping makes all other improvements, because it knows the speeds.
bool PartitionedGroup::could_improve(std::span<const WorkerId>) const {
  const bool is_placeholder = coding().ranks.empty();
  return is_placeholder;
}

std::unique_ptr<CodeGroup> PartitionedGroup::remake(std::span<const WorkerId> workers) const {
  return with(workers, plan_groups(problem_for(workers), *run_.options.codes));
}

std::optional<std::string> PartitionedGroup::weakness() const {
  const std::set<std::uint32_t> partitions = exposed();
  return partitions.empty() ? std::nullopt : std::optional(warning_for(partitions));
}

std::set<std::uint32_t> PartitionedGroup::exposed() const {
  const std::uint32_t wanted = run_.options.codes->repetition_stragglers(run_.spec) + 1;
  std::set<std::uint32_t> exposed;
  for (const std::vector<std::uint32_t>& partitions : coding().partitions) {
    if (std::ranges::count(coding().partitions, partitions) < wanted)
      exposed.insert(partitions.begin(), partitions.end());
  }
  return exposed;
}

std::string PartitionedGroup::warning_for(const std::set<std::uint32_t>& exposed) const {
  return cat(run_.spec, " needs groups of ",
             run_.options.codes->repetition_stragglers(run_.spec) + 1,
             " hosts with the same partitions. Fewer have ",
             run_.holders.describe(std::vector(exposed.begin(), exposed.end())),
             ", so a straggler there may delay the run");
}

// If all workers are on one host, each one counts as a host.
GroupingProblem PartitionedGroup::problem_for(std::span<const WorkerId> workers) const {
  GroupingProblem problem{.sizes = run_.holders.sizes(),
                          .stragglers = run_.options.codes->repetition_stragglers(run_.spec)};
  workers = workers.first(std::min(workers.size(), kMaxCodeWorkers));
  const bool has_one_host = std::ranges::all_of(workers, [&](WorkerId worker) {
    return run_.holders.host_of(worker) == run_.holders.host_of(workers.front());
  });
  for (const WorkerId worker : workers) {
    problem.workers.push_back(
        {run_.holders.of(worker), has_one_host ? worker.value : run_.holders.host_of(worker)});
  }
  return problem;
}

std::vector<PartitionGroup> PartitionedGroup::groups_among(
    std::span<const WorkerId> workers) const {
  std::map<std::vector<std::uint32_t>, std::vector<std::uint32_t>> members;  // By partitions.
  for (std::uint32_t w = 0; w < std::min(workers.size(), kMaxCodeWorkers); ++w) {
    if (has(workers[w])) members[coding().partitions[*slot_in(coding(), workers[w])]].push_back(w);
  }
  std::vector<PartitionGroup> groups;
  for (const auto& [partitions, indices] : members) groups.push_back({indices, partitions});
  return groups;
}

std::unique_ptr<CodeGroup> PartitionedGroup::with(std::span<const WorkerId> workers,
                                                  const std::vector<PartitionGroup>& groups) const {
  protocol::Coding coding{.spec = run_.spec};
  for (const PartitionGroup& group : groups) {
    for (const std::uint32_t member : group.workers) {
      ++coding.workers;
      coding.ranks.push_back(workers[member]);
      coding.partitions.push_back(group.partitions);
    }
  }
  return std::make_unique<PartitionedGroup>(run_, std::move(coding));
}

}  // namespace paceline::parameter_server
