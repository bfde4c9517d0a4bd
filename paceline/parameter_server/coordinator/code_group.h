#pragma once

#include <memory>
#include <span>
#include <vector>

#include "paceline/parameter_server/coordinator/options.h"
#include "paceline/parameter_server/push/codes.h"

namespace paceline::core::ps {

// A gradient code, and the workers that it is made for. Other workers are spare, and get no steps.
//
// Not every number of workers has a code. The group takes as many as it can, from the lowest rank
// on. If they are too few for any code of the configured kind, it adds no redundancy.
class CodeGroup {
 public:
  // `workers` are in rising order. options.code is not empty.
  CodeGroup(const CoordinatorOptions& options, std::span<const WorkerId> workers);

  const std::shared_ptr<const GradientCode>& code() const { return code_; }
  const protocol::Coding& coding() const { return coding_; }
  const std::vector<WorkerId>& workers() const { return workers_; }
  bool has(WorkerId worker) const { return slot_in(coding_, worker).has_value(); }
  bool is_fallback() const { return is_fallback_; }  // It adds no redundancy.

  // The code tolerates the loss of all its workers that are not among these.
  bool works_with(std::span<const WorkerId> available) const;
  // The other group is made for the available workers. Returns true if it employs more of them, or
  // restores the redundancy.
  bool is_worse_than(const CodeGroup& other, std::span<const WorkerId> available) const;

 private:
  bool make(const CoordinatorOptions& options, const std::string& spec,
            std::span<const WorkerId> workers);
  std::size_t count_among(std::span<const WorkerId> available) const;

  std::shared_ptr<const GradientCode> code_;
  protocol::Coding coding_;
  std::vector<WorkerId> workers_;
  bool is_fallback_ = false;
};

}  // namespace paceline::core::ps
