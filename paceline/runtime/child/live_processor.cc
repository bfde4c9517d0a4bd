#include "paceline/runtime/child/live_processor.h"

#include <cstdio>
#include <cstdlib>
#include <utility>

#include "paceline/base/exit_code.h"
#include "paceline/base/text.h"
#include "paceline/cuda/gpu.h"

namespace paceline::runtime {

void LiveProcessor::attach(std::unique_ptr<cuda::Gpu> gpu) { gpu_ = gpu.release(); }

void LiveProcessor::on_failure(OnFailure report) {
  const MutexLock lock(mutex_);
  report_ = std::move(report);
}

std::string LiveProcessor::describe_work() const {
  return cat("its kernels have passed over ", cpu_floats_.load(), " floats on the CPU, and over ",
             gpu_floats_.load(), " on the GPU");
}

// The process does not clean up, because each call to a broken GPU may hang.
template <typename Value>
Value LiveProcessor::value_or_exit(Result<Value> result) {
  if (result) return std::move(*result);
  const MutexLock lock(mutex_);
  if (report_) {
    report_(result.error());
  } else {
    std::fputs(cat(to_string(result.error()), "\n").c_str(), stderr);
  }
  std::_Exit(to_int(ExitCode::Failed));
}

processing::Vector LiveProcessor::allocate(std::size_t floats) {
  MutablePayload memory = take_on_device(floats * sizeof(float));
  if (!memory) return cpu_.allocate(floats);
  processing::Vector vector(std::move(memory));
  processing::fill(*this, vector.span(), 0);
  return vector;
}

void LiveProcessor::run_any(processing::AnyKernel kernel, const processing::Launch& launch) {
  const bool has_run = gpu() != nullptr && value_or_exit(gpu()->run_if_resident(kernel, launch));
  if (!has_run) cpu_.run_any(kernel, launch);
  (has_run ? gpu_floats_ : cpu_floats_) += launch.floats;
}

MutablePayload LiveProcessor::take_on_device(std::size_t size) {
  return gpu() != nullptr ? value_or_exit(gpu()->memory().take(size)) : nullptr;
}

bool LiveProcessor::is_on_device(const void* address) {
  return gpu() != nullptr && value_or_exit(gpu()->context().holds(address));
}

// It is never destroyed, because a forked child has none of its threads to join.
LiveProcessor& live_processor() {
  static LiveProcessor& processor = *new LiveProcessor;
  return processor;
}

}  // namespace paceline::runtime
