#pragma once

#include <cstddef>
#include <filesystem>
#include <string>

#include "paceline/cuda/context.h"

namespace paceline::cuda {

// NVIDIA's compiler, and what it compiles for.
struct Nvrtc {
  // Loads the first NVRTC that fits the driver and knows the GPU. It tries PyTorch's, and then the
  // system's search path. `torch_folder` may be empty.
  static Result<Nvrtc> load(const Properties& gpu, const std::filesystem::path& torch_folder);

  // Returns a text such as "NVRTC 12.8 in /usr/lib, for sm_90".
  std::string describe() const;

  Api api;
  std::string version = {};
  int architecture = 0;  // The GPU runs its machine code.

  Function<int*, int*> get_version{api, "nvrtcVersion"};
  Function<int*> count_architectures{api, "nvrtcGetNumSupportedArchs"};
  Function<int*> list_architectures{api, "nvrtcGetSupportedArchs"};
  Function<Handle*, const char*, const char*, int, const char* const*, const char* const*> create{
      api, "nvrtcCreateProgram"};
  Function<Handle, int, const char* const*> compile{api, "nvrtcCompileProgram"};
  Function<Handle, std::size_t*> log_size{api, "nvrtcGetProgramLogSize"};
  Function<Handle, char*> log{api, "nvrtcGetProgramLog"};
  Function<Handle, std::size_t*> binary_size{api, "nvrtcGetCUBINSize"};
  Function<Handle, char*> binary{api, "nvrtcGetCUBIN"};
  Function<Handle*> destroy{api, "nvrtcDestroyProgram"};
};

}  // namespace paceline::cuda
