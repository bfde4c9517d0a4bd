#pragma once

#include <cstdint>
#include <memory>
#include <span>
#include <string>

#include "paceline/algo/sync/policy.h"
#include "paceline/base/result.h"
#include "paceline/base/tensor.h"
#include "paceline/core/push/push.h"
#include "paceline/protocol/messages.h"

// This interface has what a gradient code adds to a run. core/push/coded implements it, so the
// roles compile without linear algebra.
namespace paceline::core {

// The coordinator's side of a code.
class CodePlan {
 public:
  virtual ~CodePlan() = default;
  virtual std::string spec() const = 0;          // all options written out
  virtual std::uint32_t partitions() const = 0;  // of a superstep
  virtual std::uint32_t stragglers() const = 0;  // any so many workers may be missing
  virtual bool needs_whole_tensors() const = 0;  // shards are cut between tensors
  virtual Status check(std::span<const Tensor> tensors) const = 0;  // can it code that model?
  // bsp whose superstep closes over a decodable set of workers.
  virtual std::unique_ptr<sync::SyncPolicy> make_policy() const = 0;
};

class CodeLibrary {
 public:
  virtual ~CodeLibrary() = default;
  // Code::InvalidArgument with what is allowed, if the spelling makes no code of so many workers.
  virtual Result<std::unique_ptr<CodePlan>> plan(const protocol::Coding& coding) const = 0;
  // The worker's and the server's side; the coding names a code.
  virtual Result<std::shared_ptr<PushMaker>> maker(const MakerOptions& options) const = 0;
  virtual Result<std::unique_ptr<PushMerger>> merger(
      const protocol::Configure& configure) const = 0;
};

}  // namespace paceline::core
