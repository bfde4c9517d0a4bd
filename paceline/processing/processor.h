#pragma once

#include <cstddef>
#include <span>
#include <utility>

#include "paceline/base/bytes.h"
#include "paceline/base/instruction_set.h"
#include "paceline/processing/kernel_list.h"

// A processor owns the large vectors of the data plane, and runs the kernels over them (ADR 39).
// A role gets one as it gets its pool of payloads, and so stays free of threads.
namespace paceline::processing {

// Floats in a processor's memory. They live as long as this handle. That memory may be a GPU's, so
// only kernels read and write them.
class Vector {
 public:
  Vector() = default;
  explicit Vector(MutablePayload memory) : memory_(std::move(memory)) {}
  Vector(Vector&&) noexcept = default;
  Vector& operator=(Vector&&) noexcept = default;

  std::span<float> span() { return floats(memory_); }
  std::span<const float> span() const { return floats(memory_); }
  float* data() { return span().data(); }
  std::size_t size() const { return span().size(); }
  Payload payload() const { return memory_; }  // Write nothing while somebody reads it.

 private:
  MutablePayload memory_;
};

struct Launch {
  std::size_t blocks = 0;
  std::size_t floats = 0;          // Values in all blocks. They tell whether threads pay off.
  std::size_t scratch_floats = 0;  // For each team.
};

// A GPU stages the host's floats of one launch. So a worker cuts a pass over a payload to this
// size.
inline constexpr std::size_t kMaxStagedFloats = std::size_t{1} << 24U;

// The launch of a kernel of kernels/vectors.h.
Launch launch_over(std::size_t floats);

// Whether an output of this size should bypass the caches.
constexpr bool should_stream(std::size_t floats) { return floats >= (std::size_t{1} << 20U); }

// A kernel with its machine code for the CPU.
struct CpuCode {
  void (*run_block)(const void* kernel, std::size_t block, float* scratch);
  const void* kernel;
};
CpuCode cpu_code(AnyKernel kernel, InstructionSet set);

// Invariant: a kernel gives the same bits on every processor, because its blocks are independent
// and the caller has cut them. Several threads may use a processor at the same time.
class Processor {
 public:
  virtual ~Processor() = default;

  // Returns zeros. Throws std::bad_alloc if the machine has too little memory.
  virtual Vector allocate(std::size_t floats) = 0;

  // Returns when all blocks have run. The kernel may point to the host's memory and to the
  // device's.
  template <typename Kernel>
  void run(const Kernel& kernel, const Launch& launch) {
    if (launch.blocks > 0) run_any(&kernel, launch);
  }
  virtual void run_any(AnyKernel kernel, const Launch& launch) = 0;

  // ---- A processor with a GPU overrides these. residence.h uses them. ----

  // Returns uninitialized bytes, or null if the device has no room.
  virtual MutablePayload take_on_device(std::size_t /*size*/) { return nullptr; }
  virtual bool is_on_device(const void* /*address*/) { return false; }
};

// Runs all blocks on the calling thread.
class SerialProcessor : public Processor {
 public:
  explicit SerialProcessor(InstructionSet set = supported_instruction_sets().back()) : set_(set) {}

  Vector allocate(std::size_t floats) override;
  void run_any(AnyKernel kernel, const Launch& launch) override;

 protected:
  CpuCode code_of(AnyKernel kernel) const { return cpu_code(kernel, set_); }
  // Returns the calling thread's scratch memory, which lasts until its next call.
  static float* scratch_of_thread(std::size_t floats);

 private:
  InstructionSet set_;
};

// The processor of the simulator and of the tests.
Processor& serial_processor();

// Both spans have the same size, and do not overlap.
void copy(Processor& processor, std::span<const float> from, std::span<float> to);
void fill(Processor& processor, std::span<float> values, float value);

}  // namespace paceline::processing
