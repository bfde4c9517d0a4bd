#include "paceline/parameter_server/coordinator/code_group.h"

#include <algorithm>
#include <utility>

#include "paceline/base/check.h"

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

CodeGroup::CodeGroup(const CoordinatorOptions& options, std::span<const WorkerId> workers) {
  PACELINE_CHECK(options.codes != nullptr, "a run with a code has the library of codes");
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

std::size_t CodeGroup::count_among(std::span<const WorkerId> available) const {
  return static_cast<std::size_t>(
      std::ranges::count_if(available, [&](WorkerId worker) { return has(worker); }));
}

bool CodeGroup::works_with(std::span<const WorkerId> available) const {
  return count_among(available) + code_->stragglers() >= workers_.size();
}

bool CodeGroup::is_worse_than(const CodeGroup& other, std::span<const WorkerId> available) const {
  if (is_fallback_ != other.is_fallback_) return is_fallback_;
  return other.workers_.size() > count_among(available);
}

}  // namespace paceline::core::ps
