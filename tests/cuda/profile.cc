// The kernels are compiled with -fsanitize=thread, so they call a function for each load and store.
// This file has those functions, in the place of the sanitizer's library.

#include "tests/cuda/profile.h"

#include <algorithm>
#include <bit>
#include <cstdlib>
#include <span>
#include <tuple>
#include <utility>
#include <vector>

#include "tests/cuda/launch.h"
#include "tests/cuda/thread_block.h"

namespace stand_in {
namespace {

struct Access {
  std::uintptr_t instruction;
  unsigned thread;
  unsigned repetition;  // Earlier accesses of this instruction and thread.
  std::uintptr_t address;
  std::size_t size;

  // The threads of a warp make the accesses of one request together.
  auto request() const { return std::tuple(instruction, thread / kWarp, repetition); }
};

std::uintptr_t first_address = 0;
bool is_profiled = false;
std::vector<Access> accesses;  // Since the last barrier.
Profile profile;

// As on a GPU, a misaligned access crashes the kernel.
void note(const void* instruction, const void* pointer, std::size_t size, std::size_t alignment) {
  const auto address = std::bit_cast<std::uintptr_t>(pointer);
  if (address - first_address >= kArenaBytes) return;
  if (address % alignment != 0) std::abort();
  if (is_profiled)
    accesses.push_back({std::bit_cast<std::uintptr_t>(instruction), threadIdx.x, 0, address, size});
}

void count_turns() {
  std::array<std::uint64_t, kMaxThreads> of_threads{};
  for (const Access& access : accesses) ++of_threads.at(access.thread);
  profile.accesses += accesses.size();
  profile.turns += blockDim.x * std::ranges::max(of_threads);
}

// The accesses are in the order of their addresses.
bool is_scattered(std::span<const Access> request) {
  constexpr std::size_t kSector = 32;  // Bytes of one transaction.
  std::size_t sectors = 1;
  for (std::size_t i = 1; i < request.size(); ++i)
    sectors += request[i].address / kSector != request[i - 1].address / kSector ? 1 : 0;
  return sectors > 2 * (request.size() * request.front().size / kSector + 1);
}

void count_scattered() {
  const auto origin = [](const Access& each) { return std::pair(each.instruction, each.thread); };
  std::ranges::stable_sort(accesses, {}, origin);
  for (std::size_t i = 1; i < accesses.size(); ++i) {
    if (origin(accesses[i]) == origin(accesses[i - 1]))
      accesses[i].repetition = accesses[i - 1].repetition + 1;
  }
  std::ranges::sort(accesses, {},
                    [](const Access& each) { return std::pair(each.request(), each.address); });
  for (auto first = accesses.begin(); first != accesses.end();) {
    const auto end = std::find_if(first, accesses.end(), [&](const Access& each) {
      return each.request() != first->request();
    });
    const std::span<const Access> request(std::exchange(first, end), end);
    if (is_scattered(request)) profile.scattered += request.size();
  }
}

}  // namespace

void watch_memory(const void* first, bool makes_profile) {
  first_address = std::bit_cast<std::uintptr_t>(first);
  is_profiled = makes_profile;
}

void pass_barrier() {
  if (accesses.empty()) return;
  count_turns();
  count_scattered();
  accesses.clear();
}

Profile take_profile() { return std::exchange(profile, {}); }

// NOLINTBEGIN(readability-identifier-naming, bugprone-reserved-identifier)
#define STAND_IN_HOOK(name, size, alignment) \
  void __tsan_##name(const void* at) { note(__builtin_return_address(0), at, size, alignment); }
#define STAND_IN_HOOKS(size)                          \
  STAND_IN_HOOK(read##size, size, std::min(size, 8))  \
  STAND_IN_HOOK(write##size, size, std::min(size, 8)) \
  STAND_IN_HOOK(unaligned_read##size, size, 1)        \
  STAND_IN_HOOK(unaligned_write##size, size, 1)

extern "C" {
STAND_IN_HOOKS(1)
STAND_IN_HOOKS(2)
STAND_IN_HOOKS(4)
STAND_IN_HOOKS(8)
STAND_IN_HOOKS(16)
void __tsan_read_range(const void* at, std::size_t size) {
  note(__builtin_return_address(0), at, size, 1);
}
void __tsan_write_range(const void* at, std::size_t size) {
  note(__builtin_return_address(0), at, size, 1);
}
// Clang 16 and newer call these three.
void* __tsan_memcpy(void* to, const void* from, std::size_t size) {
  return std::memcpy(to, from, size);
}
void* __tsan_memmove(void* to, const void* from, std::size_t size) {
  return std::memmove(to, from, size);
}
void* __tsan_memset(void* to, int value, std::size_t size) { return std::memset(to, value, size); }
void __tsan_init() {}
void __tsan_func_entry(const void* /*caller*/) {}
void __tsan_func_exit() {}
void __tsan_vptr_read(const void* /*at*/) {}
void __tsan_vptr_update(const void* /*at*/, const void* /*value*/) {}
}
// NOLINTEND(readability-identifier-naming, bugprone-reserved-identifier)

}  // namespace stand_in
