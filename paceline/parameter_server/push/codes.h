#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/base/tensor.h"
#include "paceline/parameter_server/push/push.h"
#include "paceline/protocol/messages.h"
#include "paceline/sync/policy.h"

// What a gradient code adds to a run. parameter_server/push/coded implements it, so the roles
// compile without linear algebra.
namespace paceline::parameter_server {

// A code, as the coordinator sees it.
class GradientCode {
 public:
  virtual ~GradientCode() = default;
  virtual std::string spec() const = 0;          // With every option spelled out.
  virtual std::uint32_t partitions() const = 0;  // In one superstep.
  virtual std::uint32_t stragglers() const = 0;  // Maximum number of workers that may be missing.
  virtual bool needs_whole_tensors() const = 0;  // Shards end between tensors.
  virtual bool takes_lossy_pushes() const = 0;   // sync.compression applies to its pushes.
  virtual Status check(
      std::span<const Tensor> tensors) const = 0;  // Fails for a model that does not fit.
  // Returns the floats that are sent for a matrix of this rank, or null if it is sent uncompressed.
  virtual std::optional<std::uint64_t> low_rank_size(const TensorShape& shape,
                                                     std::uint32_t rank) const = 0;
  // Returns a warning if these ranks save almost nothing. A partition has `batch` samples.
  virtual std::optional<std::string> no_saving_warning(
      std::span<const Tensor> tensors, std::uint64_t batch,
      std::span<const std::uint32_t> ranks) const = 0;
  // Makes a BSP policy whose superstep ends when its pushes can be decoded.
  virtual std::unique_ptr<sync::SyncPolicy> make_policy() const = 0;
};

// Returns the worker's number in the code. It is null for a spare worker.
std::optional<std::uint32_t> slot_in(const protocol::Coding& coding, WorkerId worker);

class CodeLibrary {
 public:
  virtual ~CodeLibrary() = default;
  // Fails, and says what is allowed, if no such code exists for this number of workers.
  virtual Result<std::unique_ptr<GradientCode>> plan(const protocol::Coding& coding) const = 0;
  // It takes a repetition code that exists.
  virtual std::uint32_t repetition_stragglers(const std::string& spec) const = 0;
  // Returns the workers of each group that coding::group_by_partitions() forms.
  virtual std::vector<std::vector<std::uint32_t>> place(
      std::span<const std::uint64_t> sizes, std::span<const std::vector<std::uint32_t>> holdings,
      std::uint32_t stragglers, std::vector<std::uint32_t> hosts) const = 0;
  // These two require that the coding names a code.
  virtual Result<std::shared_ptr<GradientEncoder>> encoder(const EncoderOptions& options) const = 0;
  virtual Result<std::unique_ptr<PushMerger>> merger(
      const protocol::Configure& configure) const = 0;
};

}  // namespace paceline::parameter_server
