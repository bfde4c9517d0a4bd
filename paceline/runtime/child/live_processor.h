#pragma once

#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>

#include "paceline/base/mutex.h"
#include "paceline/base/result.h"
#include "paceline/runtime/child/threaded_processor.h"

namespace paceline::cuda {
class Gpu;  // cuda/gpu.h
}  // namespace paceline::cuda

namespace paceline::runtime {

// The processor of a real process. It begins with the CPU's threads, and may get a GPU at any time.
// A kernel then runs on the GPU if any of its operands lies there (ADR 41).
class LiveProcessor final : public processing::Processor {
 public:
  using OnFailure = std::function<void(const Error&)>;

  ThreadedProcessor& cpu() { return cpu_; }
  cuda::Gpu* gpu() { return gpu_; }  // May be null.
  // Call it at most once. The GPU stays open until the process ends.
  void attach(std::unique_ptr<cuda::Gpu> gpu);
  // An error of the GPU loses the vectors on it. So it ends the process, after this call.
  void on_failure(OnFailure report) PACELINE_EXCLUDES(mutex_);
  // Says how many floats its kernels have passed over, and where.
  std::string describe_work() const;

  processing::Vector allocate(std::size_t floats) override;
  void run_any(processing::AnyKernel kernel, const processing::Launch& launch) override;
  MutablePayload take_on_device(std::size_t size) override;
  bool is_on_device(const void* address) override;

 private:
  template <typename Value>
  Value value_or_exit(Result<Value> result) PACELINE_EXCLUDES(mutex_);

  ThreadedProcessor cpu_;
  std::atomic<cuda::Gpu*> gpu_ = nullptr;
  std::atomic<std::uint64_t> cpu_floats_ = 0;
  std::atomic<std::uint64_t> gpu_floats_ = 0;
  Mutex mutex_;
  OnFailure report_ PACELINE_GUARDED_BY(mutex_);
};

// The processor of this process, which a script's threads share with its worker.
LiveProcessor& live_processor();

}  // namespace paceline::runtime
