#pragma once

#include <algorithm>
#include <array>
#include <cmath>
#include <cstring>
#include <functional>

// Emulates a CUDA thread block with fibers. Each runs until it must wait, so a missing barrier
// changes the result.
namespace stand_in {

inline constexpr unsigned kWarp = 32;
inline constexpr unsigned kMaxThreads = 256;

struct Dimensions {
  unsigned x = 0;
};

// Runs the body on blockDim.x threads. It crashes if they do not all reach the same barriers.
void run_block(const std::function<void()>& body);
void wait_for_block();
void wait_for_warp();

}  // namespace stand_in

// NOLINTBEGIN(readability-identifier-naming, bugprone-reserved-identifier): CUDA has these names.
#define PACELINE_CUDA
#define __shared__ static

inline stand_in::Dimensions threadIdx;
inline stand_in::Dimensions blockIdx;
inline stand_in::Dimensions blockDim;
inline stand_in::Dimensions gridDim;

inline void __syncthreads() { stand_in::wait_for_block(); }
inline float __fsqrt_rn(float value) { return std::sqrt(value); }
inline void atomicAdd(unsigned* sum, unsigned value) { *sum += value; }
inline void atomicMax(unsigned* largest, unsigned value) { *largest = std::max(*largest, value); }

// A thread may be one call ahead of the others, so the calls take turns with two sets of values.
template <typename Value>
Value __shfl_xor_sync(unsigned /*mask*/, Value value, int distance) {
  static std::array<std::array<Value, stand_in::kMaxThreads>, 2> sets;
  static std::array<unsigned, stand_in::kMaxThreads> calls;
  auto& values = sets[++calls[threadIdx.x] % 2];
  values[threadIdx.x] = value;
  stand_in::wait_for_warp();
  return values[threadIdx.x ^ static_cast<unsigned>(distance)];
}
// NOLINTEND(readability-identifier-naming, bugprone-reserved-identifier)
