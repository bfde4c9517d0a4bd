#include "paceline/parameter_server/coordinator/code_group.h"

#include <algorithm>
#include <numeric>
#include <set>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/text.h"
#include "paceline/core/alerts.h"

namespace paceline::core::ps {
namespace {

constexpr std::size_t kMaxCodeGroup = 1024;  // No code has more workers.

// A low-rank code keeps its sketches, because the shards are cut for them.
std::string without_redundancy(const std::string& spec) {
  const std::size_t open = spec.find('(');
  const std::size_t close = spec.rfind(')');
  if (open == std::string::npos || close == std::string::npos) return "uncoded";
  return spec.substr(0, open + 1) + "uncoded" + spec.substr(close);
}

}  // namespace

CodeGroup::CodeGroup(const CoordinatorOptions& options, const PartitionHolders& holders,
                     std::span<const WorkerId> workers)
    : holders_(&holders) {
  PACELINE_CHECK(options.codes != nullptr, "a run with a code has the library of codes");
  if (options.splits_data()) {
    make_for_partitions(options, workers);
    return;
  }
  static constexpr WorkerId kNobodyYet[] = {{0}};
  if (workers.empty()) workers = kNobodyYet;
  workers = workers.first(std::min(workers.size(), kMaxCodeGroup));
  for (std::size_t count = workers.size(); count > 0; --count) {
    if (make(options, options.code, workers.first(count))) return;
  }
  is_fallback_ = make(options, without_redundancy(options.code), workers);
  PACELINE_CHECK(is_fallback_, "the configuration's code was checked");
}

bool CodeGroup::make(const CoordinatorOptions& options, const std::string& spec,
                     std::span<const WorkerId> workers) {
  workers_.assign(workers.begin(), workers.end());
  coding_ = {spec, static_cast<std::uint32_t>(workers.size()), options.seed};
  if (workers.back().value + 1 != workers.size()) coding_.ranks = workers_;
  auto plan = options.codes->plan(coding_);
  if (!plan) return false;
  code_ = std::move(*plan);
  coding_.spec = code_->spec();
  return true;
}

void CodeGroup::make_for_partitions(const CoordinatorOptions& options,
                                    std::span<const WorkerId> workers) {
  workers = workers.first(std::min(workers.size(), kMaxCodeGroup));
  std::vector<std::vector<std::uint32_t>> holdings;
  std::vector<std::uint32_t> hosts;
  for (const WorkerId worker : workers) {
    holdings.push_back(holders_->of(worker));
    hosts.push_back(holders_->host_of(worker));
  }
  protocol::Coding coding =
      options.codes->place(options.code, holders_->sizes(), workers, holdings, std::move(hosts));
  if (adopt(options, coding)) return;
  std::vector<std::uint32_t> all(options.data_partitions);
  std::iota(all.begin(), all.end(), 0U);
  const bool is_made = adopt(options, {.spec = options.code, .workers = 1, .partitions = {all}});
  PACELINE_CHECK(is_made, "the configuration's code was checked");
}

bool CodeGroup::adopt(const CoordinatorOptions& options, const protocol::Coding& coding) {
  if (!options.splits_data() || coding.partitions.empty()) return false;
  auto plan = options.codes->plan(coding);
  if (!plan || (*plan)->partitions() != options.data_partitions) return false;
  code_ = std::move(*plan);
  coding_ = coding;
  coding_.spec = code_->spec();
  coding_.seed = options.seed;
  workers_ = coding.ranks.empty() ? std::vector{WorkerId{0}} : coding.ranks;
  return true;
}

bool CodeGroup::has(WorkerId worker) const {
  const std::optional<std::uint32_t> slot = slot_in(coding_, worker);
  return slot &&
         (coding_.partitions.empty() || !holders_->lacks(worker, coding_.partitions[*slot]));
}

std::optional<std::string> CodeGroup::weakness(const CoordinatorOptions& options) const {
  if (is_fallback_) {
    return cat(options.code, " needs more than ", workers_.size(),
               " workers. Until they join, the run trains without redundancy");
  }
  if (coding_.partitions.empty()) return std::nullopt;
  const std::uint32_t wanted = options.codes->repetition_stragglers(options.code) + 1;
  std::set<std::uint32_t> exposed;
  for (const std::vector<std::uint32_t>& partitions : coding_.partitions) {
    if (std::ranges::count(coding_.partitions, partitions) < wanted)
      exposed.insert(partitions.begin(), partitions.end());
  }
  if (exposed.empty()) return std::nullopt;
  return cat(options.code, " needs groups of ", wanted,
             " hosts with the same partitions. Fewer have ",
             name_partitions(std::vector(exposed.begin(), exposed.end())),
             ", so a straggler there may delay the run");
}

std::size_t CodeGroup::count_among(std::span<const WorkerId> available) const {
  return static_cast<std::size_t>(
      std::ranges::count_if(available, [&](WorkerId worker) { return has(worker); }));
}

bool CodeGroup::works_with(std::span<const WorkerId> available) const {
  if (coding_.partitions.empty())
    return count_among(available) + code_->stragglers() >= workers_.size();
  std::set<std::uint32_t> computed;
  for (const WorkerId worker : available) {
    if (!has(worker)) continue;
    const std::vector<std::uint32_t>& partitions = coding_.partitions[*slot_in(coding_, worker)];
    computed.insert(partitions.begin(), partitions.end());
  }
  return computed.size() == code_->partitions();
}

bool CodeGroup::is_worse_than(const CodeGroup& other, std::span<const WorkerId> available) const {
  if (is_fallback_ != other.is_fallback_) return is_fallback_;
  return other.workers_.size() > count_among(available);
}

}  // namespace paceline::core::ps
