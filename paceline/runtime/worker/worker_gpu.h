#pragma once

#include <cstdint>
#include <optional>

#include "paceline/core/gradient_source.h"
#include "paceline/runtime/child/run_process.h"

// A worker's kernels run on the GPU of its model, which it also offers to its host's servers.
namespace paceline::runtime {

// Gives the live processor that GPU. If that fails, it tells the user, and the worker computes on
// the CPU. With tables, no vector moves to the GPU.
void use_model_gpu(RunProcess& process, const core::ModelDevice& model, bool has_tables);

// Bytes of a GPU that a model has needed at most, and that it holds now.
struct GpuUsage {
  std::uint64_t peak = 0;
  std::uint64_t held = 0;
};
// The model has made a step, so vectors may use the memory that it leaves free. Without `usage`,
// all used memory counts as the model's. Any thread may call it. Only the first call counts.
void share_model_gpu(std::optional<GpuUsage> usage = std::nullopt);

}  // namespace paceline::runtime
