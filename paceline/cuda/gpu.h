#pragma once

#include <memory>
#include <string>
#include <vector>

#include "paceline/base/mutex.h"
#include "paceline/cuda/compiler.h"
#include "paceline/cuda/memory.h"
#include "paceline/cuda/staging.h"
#include "paceline/cuda/stream.h"
#include "paceline/cuda/workspace.h"
#include "paceline/processing/processor.h"

namespace paceline::cuda {

// The shared memory that a GPU can copy without the CPU.
struct Pinning {
  bool of_own = false;
  bool of_peers = false;  // It is read-only.
};

// Runs kernels on one CUDA GPU (ADR 41). It copies their operands on the host there and back. Any
// thread may call its methods. After an error, results are undefined.
class Gpu {
 public:
  static Result<std::unique_ptr<Gpu>> open(const GpuChoice& choice, const CompilerOptions& options);

  const Context& context() const { return *context_; }
  Memory& memory() { return *memory_; }
  const std::string& compiler() const { return compiler_; }  // See Nvrtc::describe().
  Pinning try_pinning() PACELINE_EXCLUDES(mutex_);

  // Both return when the results are in place. The second returns false, and runs nothing, if all
  // operands lie on the host.
  Status run(processing::AnyKernel kernel, const processing::Launch& launch);
  Result<bool> run_if_resident(processing::AnyKernel kernel, const processing::Launch& launch);

 private:
  Gpu(std::shared_ptr<const Context> context, std::string compiler, std::vector<Handle> functions,
      Stream stream);

  Status transfer(const Operand& host, const Operands& of_copy) PACELINE_EXCLUDES(mutex_);
  Status compute(Handle function, const Operands& operands, const Staging& staging,
                 const processing::Launch& launch) PACELINE_EXCLUDES(mutex_);

  std::shared_ptr<const Context> context_;
  std::shared_ptr<Memory> memory_;
  std::string compiler_;
  std::vector<Handle> functions_;  // In the order of processing::AnyKernel.
  Mutex mutex_;
  Stream stream_ PACELINE_GUARDED_BY(mutex_);
  Workspace staged_ PACELINE_GUARDED_BY(mutex_){memory_};
  Workspace scratch_ PACELINE_GUARDED_BY(mutex_){memory_};
};

}  // namespace paceline::cuda
