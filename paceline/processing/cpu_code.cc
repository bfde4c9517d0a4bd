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

template <typename Kernel>
constexpr CpuCode kCode{run_block<Kernel>, run_avx2<Kernel>};
#else
template <typename Kernel>
constexpr CpuCode kCode{run_block<Kernel>, run_block<Kernel>};
#endif

}  // namespace

template <typename Kernel>
const CpuCode& cpu_code() {
  return kCode<Kernel>;
}

template const CpuCode& cpu_code<kernels::Copy>();
template const CpuCode& cpu_code<kernels::Fill>();
template const CpuCode& cpu_code<kernels::Rebase>();
template const CpuCode& cpu_code<kernels::Gather>();
template const CpuCode& cpu_code<kernels::Scatter>();
template const CpuCode& cpu_code<kernels::Checksum>();
template const CpuCode& cpu_code<kernels::StoreMean>();
template const CpuCode& cpu_code<kernels::MeasureMean>();
template const CpuCode& cpu_code<kernels::Update>();
template const CpuCode& cpu_code<kernels::EncodePush>();
template const CpuCode& cpu_code<kernels::EncodePull>();
template const CpuCode& cpu_code<kernels::DecodePull>();

}  // namespace paceline::processing
