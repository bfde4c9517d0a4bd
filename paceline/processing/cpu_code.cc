// Compiles each kernel for the CPU's instruction sets.

#include "paceline/base/vector_clones.h"
#include "paceline/kernels/codec.h"
#include "paceline/kernels/tensors.h"
#include "paceline/kernels/update.h"
#include "paceline/kernels/vectors.h"
#include "paceline/processing/processor.h"

namespace paceline::processing {
namespace {

// The copy tells the compiler that no store changes the kernel's fields.
template <typename Kernel>
void run_block(const void* kernel, std::size_t block, float* scratch) {
  const Kernel copy = *static_cast<const Kernel*>(kernel);
  copy(block, scratch);
  kernels::end_block();
}

#if defined(__x86_64__) && !defined(PACELINE_SANITIZED)
// `flatten` inlines all that the kernel calls, so that it gets the same instruction set.
template <typename Kernel>
[[gnu::flatten, gnu::target("avx2")]] void run_avx2(const void* kernel, std::size_t block,
                                                    float* scratch) {
  run_block<Kernel>(kernel, block, scratch);
}

// The memory is the limit, so wider vectors have no code of their own.
template <typename Kernel>
CpuCode code_for(const Kernel* kernel, InstructionSet set) {
  return {set == InstructionSet::Baseline ? run_block<Kernel> : run_avx2<Kernel>, kernel};
}
#else
template <typename Kernel>
CpuCode code_for(const Kernel* kernel, InstructionSet) {
  return {run_block<Kernel>, kernel};
}
#endif

}  // namespace

CpuCode cpu_code(AnyKernel kernel, InstructionSet set) {
  return std::visit([set](const auto* typed) { return code_for(typed, set); }, kernel);
}

}  // namespace paceline::processing
