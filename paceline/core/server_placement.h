#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

namespace paceline::core {

// The key cluster.processor.
enum class ProcessorChoice : std::uint8_t { Auto, Cpu, Gpu };
std::string_view to_string(ProcessorChoice choice);

// A CPU updates a smaller model before a busy GPU has begun.
inline constexpr std::uint64_t kMinGpuWeights = 4'000'000;

// What a server knows about the servers of its host.
struct PlacementFacts {
  ProcessorChoice choice = ProcessorChoice::Auto;
  bool has_gpu_failed = false;
  bool uses_only_kernels = true;  // It has neither sparse tables nor a code that needs algebra.
  std::uint64_t weights = 0;      // Of all these servers.
  std::uint32_t servers = 1;
  std::uint32_t workers = 1;  // Of the whole run.
  // Bytes that a worker's GPU can spare. It is null until a worker has made a step on a GPU.
  std::optional<std::uint64_t> spare_bytes = {};
};

struct Placement {
  bool uses_gpu = false;
  std::string reason;
};

// Decides where the servers compute (ADR 41).
Placement place_servers(const PlacementFacts& facts);

// Returns the bytes of a GPU that Paceline leaves free for a script. The script has needed `peak`
// bytes so far, and holds `held` of them now. Later batches may be larger.
std::uint64_t reserve_for_script(std::uint64_t peak, std::uint64_t held);

}  // namespace paceline::core
