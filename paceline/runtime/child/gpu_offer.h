#pragma once

#include <cstdint>
#include <filesystem>
#include <optional>
#include <string>

// A worker offers its GPU to its host's servers through a file in Job::sockets. That folder is
// private, and ends with the run.
namespace paceline::runtime {

struct GpuOffer {
  std::string uuid;               // Empty if the worker has no GPU.
  std::string torch_folder;       // See core::ModelDevice.
  std::uint64_t spare_bytes = 0;  // Free memory beyond the reserve.
  std::uint64_t reserve = 0;      // See core::reserve_for_script().
};

// If the write fails, the servers stay on the CPU.
void write_gpu_offer(const std::filesystem::path& folder, const GpuOffer& offer);
std::optional<GpuOffer> read_gpu_offer(const std::filesystem::path& folder);

}  // namespace paceline::runtime
