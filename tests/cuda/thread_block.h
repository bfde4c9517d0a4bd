#pragma once

#include <algorithm>
#include <array>
#include <cmath>
#include <csetjmp>
#include <cstring>
#include <functional>
#include <utility>
#include <vector>

#include <ucontext.h>

// Emulates a CUDA thread block with fibers. Each runs until it must wait, so a missing barrier
// changes the result.
namespace stand_in {

inline constexpr unsigned kWarp = 32;
inline constexpr unsigned kThreads = kWarp + 8;  // Each barrier costs a switch for each thread.

struct Dimensions {
  unsigned x = 0;
};

}  // namespace stand_in

// NOLINTBEGIN(readability-identifier-naming, bugprone-reserved-identifier): CUDA has these names.
inline stand_in::Dimensions threadIdx;
inline stand_in::Dimensions blockIdx;
inline stand_in::Dimensions gridDim;
inline constexpr stand_in::Dimensions blockDim{stand_in::kThreads};
// NOLINTEND(readability-identifier-naming, bugprone-reserved-identifier)

namespace stand_in {

class ThreadBlock {
 public:
  static ThreadBlock& instance() {
    static ThreadBlock block;
    return block;
  }

  void run(const std::function<void()>& body) {
    body_ = &body;
    for (Fiber& fiber : fibers_) fiber.is_ready = true;
    while (std::ranges::any_of(fibers_, &Fiber::is_ready)) {
      for (threadIdx.x = 0; threadIdx.x < kThreads; ++threadIdx.x) {
        Fiber& fiber = fibers_.at(threadIdx.x);
        if (std::exchange(fiber.is_ready, false)) switch_to(fiber.place, scheduler_);
      }
    }
  }

  // Waits for the first `threads` threads.
  void barrier(unsigned threads) {
    unsigned& arrived = threads == kWarp ? in_warp_barrier_ : in_block_barrier_;
    if (++arrived == threads) {
      arrived = 0;
      for (unsigned thread = 0; thread < threads; ++thread) fibers_.at(thread).is_ready = true;
    }
    yield();
  }

 private:
  struct Fiber {
    std::jmp_buf place{};
    std::vector<char> stack = std::vector<char>(std::size_t{128} << 10U);
    bool is_ready = false;
  };

  ThreadBlock() {
    for (threadIdx.x = 0; threadIdx.x < kThreads; ++threadIdx.x) start(fibers_.at(threadIdx.x));
  }

  // The fiber runs up to its first yield.
  void start(Fiber& fiber) {
    static ThreadBlock* starting = this;  // instance() has not returned yet.
    ucontext_t context{};
    getcontext(&context);
    context.uc_stack = {.ss_sp = fiber.stack.data(), .ss_size = fiber.stack.size()};
    makecontext(
        &context, [] { starting->serve(); }, 0);
    if (_setjmp(scheduler_) == 0) setcontext(&context);
  }

  [[noreturn]] void serve() {
    while (true) {
      yield();
      (*body_)();
    }
  }

  void yield() { switch_to(scheduler_, fibers_.at(threadIdx.x).place); }

  // Unlike swapcontext(), this makes no system call.
  static void switch_to(std::jmp_buf next, std::jmp_buf own) {
    if (_setjmp(own) == 0) _longjmp(next, 1);
  }

  std::array<Fiber, kThreads> fibers_;
  std::jmp_buf scheduler_{};
  const std::function<void()>* body_ = nullptr;
  unsigned in_warp_barrier_ = 0;
  unsigned in_block_barrier_ = 0;
};

}  // namespace stand_in

// NOLINTBEGIN(readability-identifier-naming, bugprone-reserved-identifier)
#define PACELINE_CUDA
#define __shared__ static

inline void __syncthreads() { stand_in::ThreadBlock::instance().barrier(stand_in::kThreads); }
inline float __fsqrt_rn(float value) { return std::sqrt(value); }
inline void atomicAdd(unsigned* sum, unsigned value) { *sum += value; }
inline void atomicMax(unsigned* largest, unsigned value) { *largest = std::max(*largest, value); }

// Only the first warp may call it.
template <typename Value>
Value __shfl_down_sync(unsigned /*mask*/, Value value, unsigned distance) {
  static std::array<Value, stand_in::kWarp> lanes;
  lanes.at(threadIdx.x) = value;
  stand_in::ThreadBlock::instance().barrier(stand_in::kWarp);
  if (threadIdx.x + distance < stand_in::kWarp) value = lanes.at(threadIdx.x + distance);
  stand_in::ThreadBlock::instance().barrier(stand_in::kWarp);
  return value;
}
// NOLINTEND(readability-identifier-naming, bugprone-reserved-identifier)
