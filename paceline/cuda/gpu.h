#pragma once

#include <memory>
#include <vector>

#include "paceline/base/mutex.h"
#include "paceline/cuda/compiler.h"
#include "paceline/cuda/memory.h"
#include "paceline/cuda/staging.h"
#include "paceline/cuda/stream.h"
#include "paceline/processing/processor.h"

namespace paceline::cuda {

// Runs kernels on one CUDA GPU (ADR 41). It copies their operands on the host there and back. Any
// thread may call its methods. After an error, results are undefined.
class Gpu {
 public:
  static Result<std::unique_ptr<Gpu>> open(const GpuChoice& choice, const CompilerOptions& options);

  const Context& context() const { return *context_; }
  Memory& memory() { return *memory_; }

  // Both return when the results are in place. The second returns false, and runs nothing, if all
  // operands lie on the host.
  Status run(processing::AnyKernel kernel, const processing::Launch& launch);
  Result<bool> run_if_resident(processing::AnyKernel kernel, const processing::Launch& launch);

 private:
  Gpu(std::shared_ptr<const Context> context, std::vector<Handle> functions, Stream stream);

  Result<std::vector<Operand>> on_host(const Operands& operands) const;
  Status transfer(const Operand& host, const Operands& of_copy) PACELINE_EXCLUDES(mutex_);
  Status compute(Handle function, const Operands& operands, const Staging& staging,
                 const processing::Launch& launch) PACELINE_EXCLUDES(mutex_);
  Status reserve_workspace(std::size_t staged, std::size_t scratch) PACELINE_REQUIRES(mutex_);

  std::shared_ptr<const Context> context_;
  std::shared_ptr<Memory> memory_;
  std::vector<Handle> functions_;  // In the order of processing::AnyKernel.
  Mutex mutex_;
  Stream stream_ PACELINE_GUARDED_BY(mutex_);
  MutablePayload workspace_ PACELINE_GUARDED_BY(mutex_);  // Staged operands, then scratch memory.
};

}  // namespace paceline::cuda
