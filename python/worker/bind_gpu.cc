// The live processor's GPU. A worker opens it by itself, when it joins a run.

#include "paceline/core/server_placement.h"
#include "paceline/runtime/child/kernel_check.h"
#include "paceline/runtime/worker/worker_gpu.h"
#include "python/worker/module.h"

namespace paceline::python {
namespace {

Result<std::string> attach_gpu(std::uintptr_t address, const std::string& torch_folder) {
  runtime::LiveProcessor& processor = runtime::live_processor();
  if (processor.gpu() == nullptr) {
    // NOLINTNEXTLINE(performance-no-int-to-ptr): only the driver uses it.
    const cuda::GpuChoice choice{reinterpret_cast<const void*>(address)};
    auto gpu = runtime::open_checked_gpu(choice, torch_folder);
    if (!gpu) return fail(gpu.error());
    processor.attach(std::move(*gpu));
  }
  return processor.gpu()->context().properties().name;
}

std::string describe_pinning(const cuda::Pinning& pinning) {
  if (pinning.of_own && pinning.of_peers) return "Shared memory can be pinned";
  return cat(pinning.of_own ? "Read-only" : "Shared",
             " memory cannot be pinned, so the CPU copies it through a pinned buffer");
}

}  // namespace

void bind_gpu(nb::module_& module) {
  module.attr("MIN_GPU_WEIGHTS") = core::kMinGpuWeights;
  module.def(
      "open_gpu",
      [](std::uintptr_t address, const std::string& torch_folder) {
        return *without_gil([&] { return attach_gpu(address, torch_folder); });
      },
      "address"_a, "torch_folder"_a,
      "Opens the GPU with this address outside a run, and returns its name. Raises "
      "InvalidArgument unless its kernels give the CPU's bits.");
  module.def(
      "describe_gpu",
      [] {
        cuda::Gpu* const gpu = runtime::live_processor().gpu();
        if (gpu == nullptr) return std::string();
        return cat("Compiled by ", gpu->compiler(), "\n", describe_pinning(gpu->try_pinning()));
      },
      kNoGil, "Returns lines about the open GPU's compiler and its pinned memory.");
  module.def(
      "share_gpu",
      [](std::uint64_t peak, std::uint64_t held) {
        runtime::share_model_gpu({{peak, held}});
      },
      "peak"_a, "held"_a, kNoGil, "See `share_model_gpu` in paceline/runtime/worker/worker_gpu.h.");
}

}  // namespace paceline::python
