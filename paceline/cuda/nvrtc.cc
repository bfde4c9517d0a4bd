#include "paceline/cuda/nvrtc.h"

#include <algorithm>
#include <vector>

namespace paceline::cuda {
namespace {

constexpr int kOldestCuda = 12;  // The kernels need C++20.

Error describe_nvrtc_error(const os::Library&, int error) {
  return {Code::Unavailable, cat("NVRTC error ", error)};
}

// pip puts NVIDIA's packages beside torch/. The empty folder stands for the system's search path.
std::vector<std::filesystem::path> nvrtc_folders(const std::filesystem::path& torch_folder) {
  if (torch_folder.empty()) return {""};
  std::vector<std::filesystem::path> folders{torch_folder};
  std::error_code error;
  for (const auto& package :
       std::filesystem::directory_iterator(torch_folder / "../../nvidia", error))
    folders.push_back(package.path() / "lib");
  folders.emplace_back();
  return folders;
}

// NVRTC may not look for its builtins in its own folder.
void load_builtins(const std::filesystem::path& folder, int major) {
  std::error_code error;
  for (const auto& file : std::filesystem::directory_iterator(folder, error)) {
    if (file.path().filename().string().starts_with(cat("libnvrtc-builtins.so.", major)))
      static_cast<void>(os::Library::load(file.path()));
  }
}

// A GPU also runs the machine code for the first GPU of its generation.
Result<Nvrtc> target_gpu(const os::Library& library, int architecture) {
  Nvrtc nvrtc{{library, describe_nvrtc_error}};
  int major = 0;
  int minor = 0;
  int count = 0;
  std::vector<int> known;
  const Status asked = nvrtc.get_version(&major, &minor)
                           .and_then([&] { return nvrtc.count_architectures(&count); })
                           .and_then([&] {
                             known.resize(static_cast<std::size_t>(count));
                             return nvrtc.list_architectures(known.data());
                           });
  if (!asked) return fail(asked.error());
  nvrtc.version = cat(major, ".", minor);
  for (const int target : {architecture, architecture / 10 * 10}) {
    nvrtc.architecture = target;
    if (std::ranges::count(known, target) > 0) return nvrtc;
  }
  return fail(Code::NotFound, cat("NVRTC ", nvrtc.version, " does not know sm_", architecture));
}

}  // namespace

Result<Nvrtc> Nvrtc::load(const Properties& gpu, const std::filesystem::path& torch_folder) {
  std::string what = "found no NVRTC of CUDA 12 or newer that fits the driver and the GPU";
  for (const std::filesystem::path& folder : nvrtc_folders(torch_folder)) {
    for (int major = gpu.driver_major; major >= kOldestCuda; --major) {
      const auto library = os::Library::load(folder / cat("libnvrtc.so.", major));
      if (!library) continue;
      load_builtins(folder, major);
      auto nvrtc = target_gpu(*library, gpu.architecture);
      if (nvrtc) return nvrtc;
      if (what.find(nvrtc.error().what) == std::string::npos) what += cat(". ", nvrtc.error().what);
    }
  }
  return fail(Code::NotFound, what, "add the folder of such a libnvrtc to LD_LIBRARY_PATH");
}

std::string Nvrtc::describe() const {
  const std::filesystem::path folder = os::folder_of_library(api.library.find("nvrtcVersion"));
  return cat("NVRTC ", version, " in ", folder.lexically_normal().string(), ", for sm_",
             architecture);
}

}  // namespace paceline::cuda
