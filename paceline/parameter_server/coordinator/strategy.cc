#include "paceline/parameter_server/coordinator/strategy.h"

#include <algorithm>
#include <numeric>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/text.h"
#include "paceline/core/machines.h"
#include "paceline/parameter_server/coordinator/full_data_group.h"

namespace paceline::parameter_server {
namespace {

std::uint32_t partitions_in(const protocol::DataPartitions& partitions) {
  return std::max(static_cast<std::uint32_t>(partitions.sizes.size()), 1U);
}

std::uint32_t partitions_in(const protocol::Coding& coding) {
  std::uint32_t last = 0;
  for (const std::vector<std::uint32_t>& partitions : coding.partitions) {
    if (!partitions.empty()) last = std::max(last, partitions.back());
  }
  return std::min(last, protocol::kMaxPartitions - 1) + 1;
}

// On partitioned data, BSP is the repetition code without stragglers.
std::string code_for_partitions(const CoordinatorOptions& options, const sync::SyncPolicy& policy) {
  if (options.codes == nullptr) return "";
  if (is_repetition_code(options.code)) return options.code;
  return options.code.empty() && policy.spec() == "bsp" ? "frc:s=0" : "";
}

}  // namespace

Strategy::Strategy(const CoordinatorOptions& options, std::unique_ptr<sync::SyncPolicy> policy)
    : options_(options), policy_(std::move(policy)) {
  PACELINE_CHECK(policy_ != nullptr, "a coordinator has a policy");
  partition_code_ = code_for_partitions(options, *policy_);
  if (!options.code.empty()) {
    // The code replaces the policy with its own BSP, so any other rule would be lost.
    PACELINE_CHECK(policy_->spec() == "bsp", "a gradient code goes with bsp");
    PACELINE_CHECK(options.codes != nullptr, "a run with a code has the library of codes");
    const core::Machines machines(options.machines, options.workers);
    regroup(std::make_unique<FullDataGroup>(options, machines.present_workers()));
  }
  if (options.stream_unit == StreamUnit::Samples) set_partitions(options.data_partitions, {});
}

void Strategy::set_partitions(std::uint32_t count, protocol::Coding coding) {
  partitions_ = count;
  if (!splits_data()) return;
  const bool has_plain_pushes =
      coding.has_plain_pushes || options_.stream_unit == StreamUnit::Batches;
  regroup(std::make_unique<PartitionedGroup>(
      PartitionedGroup::Run{options_, holders_, partition_code_, count, has_plain_pushes},
      std::move(coding)));
}

Status Strategy::check(const protocol::Join& join) const {
  const auto& [sizes, held, names] = join.partitions;
  const std::uint32_t count = partitions_in(join.partitions);
  const bool is_script = options_.stream_unit == StreamUnit::Batches;
  if (partitions_ && count != *partitions_) {
    const std::string has = cat("its data has ", counted(count, "partition"));
    if (is_script) {
      return invalid(cat(has, ", but the run's has ", *partitions_),
                     "all scripts of a run must call paceline.partitioned() for the same data set");
    }
    return invalid(
        cat(has, ", but data.partitions is ", *partitions_),
        cat("give it the run's data, or start the run with --set data.partitions=", count));
  }
  // A script's dataset_size counts the positions of its batches.
  const bool adds_up =
      is_script || sizes.empty() || std::reduce(sizes.begin(), sizes.end()) == join.dataset_size;
  if (!adds_up || (!holders_.sizes().empty() && sizes != holders_.sizes())) {
    return invalid("its partitions have other sizes than those of the run",
                   "give all machines partitions of the same data set");
  }
  const bool will_split = count > 1 && !partition_code_.empty();
  if (join.reads_ahead > 0 && (code() || will_split)) {
    return invalid("it reads ahead, but a gradient code leases one step at a time");
  }
  if (will_split) return {};
  if (code() && has_tables(join.tensors)) return fail(no_code_for_tables(options_.code));
  if (is_script && count > 1) {
    return invalid("this run's method cannot train on paceline.partitioned()",
                   "train with --sync bsp or --code frc:s=1");
  }
  if (held.size() == sizes.size()) return {};
  return invalid(cat("it holds ", held.size(), " of ", sizes.size(),
                     " partitions, and this run's method needs all partitions on each host"),
                 "copy the others to it, or train with --sync bsp or --code frc:s=1");
}

void Strategy::take(WorkerId worker, const core::Machine& host, const protocol::Join& join) {
  if (!partitions_) set_partitions(partitions_in(join.partitions), {});
  // Only the first worker of a C++ model can change the code here. No server has that code yet.
  if (splits_data() && has_tables(join.tensors) && group_->coding().needs_decoding())
    set_partitions(*partitions_, {.has_plain_pushes = true});
  holders_.take(worker, host, join.partitions);
}

void Strategy::adopt(const protocol::Register& server) {
  if (server.coding.spec.empty() && !server.has_parameters) return;
  set_partitions(partitions_.value_or(partitions_in(server.coding)), server.coding);
}

const PartitionedGroup& Strategy::partitioned_group() const {
  PACELINE_CHECK(splits_data(), "only a run that splits its data has groups of partitions");
  return static_cast<const PartitionedGroup&>(*group_);
}

std::span<const std::uint32_t> Strategy::partitions_of(WorkerId worker) const {
  if (!splits_data()) return {};
  const std::optional<std::uint32_t> slot = slot_in(group_->coding(), worker);
  if (!slot) return {};
  return group_->coding().partitions[*slot];
}

void Strategy::regroup(std::unique_ptr<CodeGroup> group) {
  group_ = std::move(group);
  policy_ = code()->make_policy();
}

std::uint64_t Strategy::planned_size(std::uint64_t whole, std::uint64_t left) const {
  return policy_->applies_whole_supersteps() ? std::min(whole, left) : whole;
}

}  // namespace paceline::parameter_server
