#pragma once

#include "paceline/parameter_server/coordinator/code_group.h"
#include "paceline/parameter_server/coordinator/options.h"

namespace paceline::parameter_server {

// The code of a run in which each worker has all data.
//
// Not every number of workers has a code. The group takes as many as it can, from the lowest rank
// on. If they are too few for any code of the configured kind, it adds no redundancy.
class FullDataGroup final : public CodeGroup {
 public:
  // `workers` are in rising order. `options` has a code, and must outlive the group.
  FullDataGroup(const CoordinatorOptions& options, std::span<const WorkerId> workers);

  bool works_with(std::span<const WorkerId> available) const override;
  bool could_improve(std::span<const WorkerId> available) const override;
  std::unique_ptr<CodeGroup> remake(std::span<const WorkerId> workers) const override;
  std::optional<std::string> weakness() const override;

 private:
  bool make(const std::string& spec, std::span<const WorkerId> workers);

  const CoordinatorOptions& options_;
  bool is_fallback_ = false;  // It adds no redundancy.
};

}  // namespace paceline::parameter_server
