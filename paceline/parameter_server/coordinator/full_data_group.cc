#include "paceline/parameter_server/coordinator/full_data_group.h"

#include <algorithm>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/text.h"

namespace paceline::parameter_server {
namespace {

// A low-rank code keeps its sketches, because the shards are cut for them.
std::string without_redundancy(const std::string& spec) {
  const std::size_t open = spec.find('(');
  const std::size_t close = spec.rfind(')');
  if (open == std::string::npos || close == std::string::npos) return "uncoded";
  return spec.substr(0, open + 1) + "uncoded" + spec.substr(close);
}

}  // namespace

FullDataGroup::FullDataGroup(const CoordinatorOptions& options, std::span<const WorkerId> workers)
    : options_(options) {
  static constexpr WorkerId kNobodyYet[] = {{0}};
  if (workers.empty()) workers = kNobodyYet;
  workers = workers.first(std::min(workers.size(), kMaxCodeWorkers));
  for (std::size_t count = workers.size(); count > 0; --count) {
    if (make(options.code, workers.first(count))) return;
  }
  is_fallback_ = make(without_redundancy(options.code), workers);
  PACELINE_CHECK(is_fallback_, "the configuration's code was checked");
}

bool FullDataGroup::make(const std::string& spec, std::span<const WorkerId> workers) {
  protocol::Coding coding{spec, static_cast<std::uint32_t>(workers.size()), options_.seed};
  if (workers.back().value + 1 != workers.size())
    coding.ranks.assign(workers.begin(), workers.end());
  return plan(*options_.codes, std::move(coding));
}

bool FullDataGroup::works_with(std::span<const WorkerId> available) const {
  return count_among(available) + code().stragglers() >= coding().workers;
}

bool FullDataGroup::could_improve(std::span<const WorkerId> available) const {
  const FullDataGroup other(options_, available);
  if (is_fallback_ != other.is_fallback_) return is_fallback_;
  return other.coding().workers > count_among(available);
}

std::unique_ptr<CodeGroup> FullDataGroup::remake(std::span<const WorkerId> workers) const {
  return std::make_unique<FullDataGroup>(options_, workers);
}

std::optional<std::string> FullDataGroup::weakness() const {
  if (!is_fallback_) return std::nullopt;
  return cat(options_.code, " needs more than ", coding().workers,
             " workers. Until they join, the run trains without redundancy");
}

}  // namespace paceline::parameter_server
