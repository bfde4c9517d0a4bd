#include "paceline/processing/processor.h"

#include <algorithm>
#include <cstdint>

#include "paceline/base/check.h"
#include "paceline/kernels/vectors.h"

namespace paceline::processing {

Vector SerialProcessor::allocate(std::size_t floats) {
  Vector vector(HeapPool().take(floats * sizeof(float)));
  std::ranges::fill(vector.span(), 0.0F);
  return vector;
}

void SerialProcessor::run_any(AnyKernel kernel, const Launch& launch) {
  const CpuCode code = code_of(kernel);
  float* const scratch = scratch_of_thread(launch.scratch_floats);
  for (std::size_t block = 0; block < launch.blocks; ++block)
    code.run_block(code.kernel, block, scratch);
}

float* SerialProcessor::scratch_of_thread(std::size_t floats) {
  thread_local Vector scratch;
  if (scratch.size() < floats) scratch = Vector(HeapPool().take(floats * sizeof(float)));
  return scratch.data();
}

Processor& serial_processor() {
  static SerialProcessor& processor = *new SerialProcessor;  // Threads may outlive main().
  return processor;
}

Launch launch_over(std::size_t floats) {
  return {kernels::count_groups(floats, kernels::kBlockFloats), floats};
}

void copy(Processor& processor, std::span<const float> from, std::span<float> to) {
  PACELINE_CHECK(from.size() == to.size(), "a place for each value");
  // A model's tensor that maps a file may begin at any byte, and streaming needs whole floats.
  const bool is_aligned = reinterpret_cast<std::uintptr_t>(to.data()) % sizeof(float) == 0;
  const bool streams = is_aligned && should_stream(to.size());
  processor.run(kernels::Copy{from.data(), to.data(), to.size(), streams}, launch_over(to.size()));
}

void fill(Processor& processor, std::span<float> values, float value) {
  processor.run(kernels::Fill{values.data(), values.size(), value}, launch_over(values.size()));
}

}  // namespace paceline::processing
