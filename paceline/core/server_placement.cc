#include "paceline/core/server_placement.h"

#include <algorithm>

#include "paceline/base/text.h"

namespace paceline::core {
namespace {

// The vectors are the weights, two of the optimizer, the guard's copy, two in transit, and a push
// of each worker.
std::uint64_t gpu_bytes_of(const PlacementFacts& facts) {
  constexpr std::uint64_t kContextBytes = 700'000'000;  // What CUDA takes for each process.
  return facts.weights * sizeof(float) * (6 + facts.workers) + facts.servers * kContextBytes;
}

std::string gigabytes(std::uint64_t bytes) {
  return cat(fixed(static_cast<double>(bytes) / 1e9, 1), " GB");
}

}  // namespace

std::string_view to_string(ProcessorChoice choice) {
  if (choice == ProcessorChoice::Auto) return "auto";
  return choice == ProcessorChoice::Cpu ? "cpu" : "gpu";
}

Placement place_servers(const PlacementFacts& facts) {
  if (facts.choice == ProcessorChoice::Cpu) return {false, "cluster.processor is cpu"};
  if (facts.has_gpu_failed) return {false, "the GPU has failed earlier in this run"};
  if (!facts.uses_only_kernels)
    return {false, "sparse tables and the decoding of gradient codes need the CPU"};
  if (facts.choice == ProcessorChoice::Gpu) return {true, "cluster.processor is gpu"};
  if (!facts.spare_bytes) return {false, "no worker on their machine has offered a GPU"};
  if (facts.weights < kMinGpuWeights) return {false, "that is faster for a model of this size"};
  const std::uint64_t needed = gpu_bytes_of(facts);
  return {needed <= *facts.spare_bytes,
          cat("they need ", gigabytes(needed), ", and the GPU has ", gigabytes(*facts.spare_bytes),
              " beside the script's peak")};
}

std::uint64_t reserve_for_script(std::uint64_t peak, std::uint64_t held) {
  return peak + peak / 2 - std::min(held, peak);
}

}  // namespace paceline::core
