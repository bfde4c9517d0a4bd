//   cuda_stand_in ADDRESS
//
// Maps its standard output, which is the device's memory, at that address. Then it runs each launch
// from its standard input. A pointer to the host's memory crashes it.

#include <bit>
#include <string>

#include <sys/mman.h>
#include <sys/socket.h>
#include <unistd.h>

#include "tests/cuda/launch.h"
#include "tests/cuda/profile.h"
#include "tests/cuda/thread_block.h"
// The kernels need the emulation.
#include "tests/cuda/kernel_types.h"

namespace stand_in {
namespace {

void run(const Launch& launch) {
  visit_kernel(launch.entry.data(), [&]<typename Kernel>(const Kernel*) {
    const auto& kernel = *reinterpret_cast<const Kernel*>(launch.kernel.data());
    gridDim.x = launch.teams;
    // Each barrier costs a switch for each thread.
    blockDim.x = launch.makes_profile ? launch.threads : 2 * kWarp;
    for (blockIdx.x = 0; blockIdx.x < gridDim.x; ++blockIdx.x) {
      run_block([&] {
        paceline::kernels::run_blocks(kernel, launch.blocks, launch.scratch, launch.scratch_floats);
      });
    }
  });
}

}  // namespace
}  // namespace stand_in

int main(int /*count*/, char** words) {
  void* const address = std::bit_cast<void*>(std::stoul(words[1]));
  if (mmap(address, stand_in::kArenaBytes, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_FIXED_NOREPLACE,
           STDOUT_FILENO, 0) != address) {
    return 1;
  }
  stand_in::Launch launch;
  while (recv(STDIN_FILENO, &launch, sizeof launch, MSG_WAITALL) == sizeof launch) {
    stand_in::watch_memory(address, launch.makes_profile);
    stand_in::run(launch);
    const stand_in::Profile profile = stand_in::take_profile();
    send(STDIN_FILENO, &profile, sizeof profile, MSG_NOSIGNAL);
  }
}
