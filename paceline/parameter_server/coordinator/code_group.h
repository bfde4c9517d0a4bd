#pragma once

#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "paceline/parameter_server/push/codes.h"

namespace paceline::parameter_server {

inline constexpr std::size_t kMaxCodeWorkers = 1024;

// A gradient code, and the workers that it is made for. Other workers are spare, and get no steps.
// A run has a FullDataGroup if each worker has all data, and otherwise a PartitionedGroup.
class CodeGroup {
 public:
  virtual ~CodeGroup() = default;

  const GradientCode& code() const { return *code_; }
  const protocol::Coding& coding() const { return coding_; }
  std::vector<WorkerId> workers() const;
  std::size_t count_among(std::span<const WorkerId> available) const;

  virtual bool has(WorkerId worker) const { return slot_in(coding_, worker).has_value(); }
  // The code tolerates the loss of all its workers that are not among these.
  virtual bool works_with(std::span<const WorkerId> available) const = 0;
  // Returns true if a code for the available workers is worth that they all join again. It would
  // employ more of them, or restore the redundancy.
  virtual bool could_improve(std::span<const WorkerId> available) const = 0;
  // Makes a group of the same kind for these workers, which are in rising order.
  virtual std::unique_ptr<CodeGroup> remake(std::span<const WorkerId> workers) const = 0;
  // Returns a warning if the code tolerates fewer stragglers than the user has asked for.
  virtual std::optional<std::string> weakness() const = 0;

 protected:
  // Returns false, and changes nothing, if the library has no such code.
  bool plan(const CodeLibrary& codes, protocol::Coding coding);

 private:
  std::unique_ptr<const GradientCode> code_;
  protocol::Coding coding_;
};

}  // namespace paceline::parameter_server
