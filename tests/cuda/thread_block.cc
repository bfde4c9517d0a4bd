#include "tests/cuda/thread_block.h"

#include <csetjmp>
#include <cstddef>
#include <cstdlib>
#include <span>
#include <utility>

#include <ucontext.h>

#include "tests/cuda/profile.h"

namespace stand_in {
namespace {

struct Fiber {
  std::jmp_buf place;
  bool has_started;
  bool is_ready;
};

std::array<Fiber, kMaxThreads> fibers;
std::array<std::array<char, std::size_t{128} << 10U>, kMaxThreads> stacks;
std::jmp_buf scheduler;
const std::function<void()>* current_body = nullptr;
// Numbers of threads.
unsigned finished = 0;
unsigned in_block_barrier = 0;
std::array<unsigned, kMaxThreads / kWarp> in_warp_barrier;

// Unlike swapcontext(), this makes no system call.
void switch_to(std::jmp_buf next, std::jmp_buf own) {
  if (_setjmp(own) == 0) _longjmp(next, 1);
}

void yield() { switch_to(scheduler, fibers[threadIdx.x].place); }

[[noreturn]] void serve() {
  while (true) {
    (*current_body)();
    ++finished;
    yield();
  }
}

void resume(Fiber& fiber) {
  if (std::exchange(fiber.has_started, true)) return switch_to(fiber.place, scheduler);
  static ucontext_t context;
  getcontext(&context);
  context.uc_stack = {.ss_sp = stacks[threadIdx.x].data(), .ss_size = sizeof stacks[0]};
  makecontext(&context, serve, 0);
  if (_setjmp(scheduler) == 0) setcontext(&context);
}

// Returns whether this thread is the last one.
bool arrive(unsigned& arrived, std::span<Fiber> threads) {
  if (++arrived < threads.size()) return false;
  arrived = 0;
  for (Fiber& fiber : threads) fiber.is_ready = true;
  return true;
}

}  // namespace

void run_block(const std::function<void()>& body) {
  const std::span<Fiber> threads(fibers.data(), blockDim.x);
  current_body = &body;
  for (Fiber& fiber : threads) fiber.is_ready = true;
  while (std::ranges::any_of(threads, &Fiber::is_ready)) {
    for (threadIdx.x = 0; threadIdx.x < blockDim.x; ++threadIdx.x) {
      if (std::exchange(threads[threadIdx.x].is_ready, false)) resume(threads[threadIdx.x]);
    }
  }
  if (std::exchange(finished, 0) != blockDim.x) std::abort();
  pass_barrier();
}

void wait_for_block() {
  if (arrive(in_block_barrier, {fibers.data(), blockDim.x})) pass_barrier();
  yield();
}

void wait_for_warp() {
  const std::size_t warp = threadIdx.x / kWarp;
  arrive(in_warp_barrier[warp], std::span(fibers).subspan(warp * kWarp, kWarp));
  yield();
}

}  // namespace stand_in
