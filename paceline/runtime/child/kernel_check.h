#pragma once

#include <cstddef>
#include <cstdint>
#include <vector>

#include "paceline/cuda/gpu.h"

namespace paceline::runtime {

// Runs every kernel, with each rule, encoding and element type, on a model that has a matrix of
// this shape. Returns the bytes of all results. The processor's vectors must lie on the host.
std::vector<std::byte> run_all_kernels(processing::Processor& processor, std::uint64_t rows,
                                       std::uint64_t columns);

// Opens a GPU. Fails unless its kernels give the CPU's bits.
Result<std::unique_ptr<cuda::Gpu>> open_checked_gpu(const cuda::GpuChoice& choice,
                                                    const std::string& torch_folder);

}  // namespace paceline::runtime
