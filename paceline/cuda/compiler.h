#pragma once

#include <filesystem>
#include <string>
#include <vector>

#include "paceline/cuda/nvrtc.h"

namespace paceline::cuda {

inline constexpr unsigned kTeamThreads = 256;

struct Header {
  const char* name;
  const char* text;
};
// Returns the headers of kernels/ that a GPU needs.
std::vector<Header> kernel_headers();

struct CompilerOptions {
  std::filesystem::path torch_folder = {};  // See core::ModelDevice.
  std::filesystem::path cache = {};         // Folder for compiled kernels, or empty.
};

struct CompiledKernel {
  std::string entry;  // Its function takes the arguments of kernels::run_blocks().
  std::string binary;
};

// Returns the machine code of each processing::AnyKernel, in the order of that list.
Result<std::vector<CompiledKernel>> compile_kernels(const Nvrtc& nvrtc,
                                                    const std::filesystem::path& cache);

}  // namespace paceline::cuda
