#pragma once

#include <array>
#include <cstddef>

#include "paceline/cuda/function.h"

namespace paceline::cuda {

using Handle = void*;  // Of a context, a stream, an event, a module or a function.
using Uuid = std::array<std::byte, 16>;

// The part of CUDA's driver API that Paceline calls. A device's address is a pointer here. A lack
// of memory has Code::Refused. A failed assert has Code::InvalidArgument. Our kernels have no
// asserts, so it comes from a kernel of the script, and CUDA then gives it to every caller.
struct Driver {
  static Result<Driver> load();

  Api api;
  Function<unsigned> init{api, "cuInit"};
  Function<int*> version{api, "cuDriverGetVersion"};
  Function<int*> device_count{api, "cuDeviceGetCount"};
  Function<int*, int> get_device{api, "cuDeviceGet"};
  Function<int*, int, int> device_attribute{api, "cuDeviceGetAttribute"};
  Function<char*, int, int> device_name{api, "cuDeviceGetName"};
  Function<Uuid*, int> device_uuid{api, "cuDeviceGetUuid_v2"};
  Function<Handle*, int> retain_context{api, "cuDevicePrimaryCtxRetain"};
  Function<int> release_context{api, "cuDevicePrimaryCtxRelease_v2"};
  Function<Handle> push_context{api, "cuCtxPushCurrent_v2"};
  Function<Handle*> pop_context{api, "cuCtxPopCurrent_v2"};
  Function<int*> exchange_capture_mode{api, "cuThreadExchangeStreamCaptureMode"};
  Function<Handle*, unsigned, int> create_stream{api, "cuStreamCreateWithPriority"};
  Function<Handle*, unsigned> create_event{api, "cuEventCreate"};
  Function<Handle, Handle> record_event{api, "cuEventRecord"};
  Function<Handle> await_event{api, "cuEventSynchronize"};
  Function<Handle*, const void*> load_module{api, "cuModuleLoadData"};
  Function<Handle*, Handle, const char*> find_function{api, "cuModuleGetFunction"};
  // The numbers are the grid's three sizes, the block's three sizes, and its shared bytes.
  Function<Handle, unsigned, unsigned, unsigned, unsigned, unsigned, unsigned, unsigned, Handle,
           void**, void**>
      launch{api, "cuLaunchKernel"};
  Function<std::size_t*, std::size_t*> memory_info{api, "cuMemGetInfo_v2"};
  Function<void**, std::size_t> allocate{api, "cuMemAlloc_v2"};
  Function<void*> free{api, "cuMemFree_v2"};
  Function<void**, std::size_t> allocate_pinned{api, "cuMemAllocHost_v2"};
  Function<void*> free_pinned{api, "cuMemFreeHost"};
  Function<void*, std::size_t, unsigned> pin{api, "cuMemHostRegister_v2"};
  Function<void*> unpin{api, "cuMemHostUnregister"};
  Function<void*, const void*, std::size_t, Handle> copy{api, "cuMemcpyAsync"};
  Function<unsigned, const int*, void**, const void*> pointer_attributes{api,
                                                                         "cuPointerGetAttributes"};
};

// The values of cuda.h.
inline constexpr int kOutOfMemory = 2;
inline constexpr int kFailedAssert = 710;
inline constexpr int kMultiprocessorCount = 16;
inline constexpr int kCapabilityMajor = 75;
inline constexpr int kCapabilityMinor = 76;
inline constexpr int kPointerMemoryType = 2;
inline constexpr int kPointerDeviceOrdinal = 9;
inline constexpr int kPointerRangeStart = 11;
inline constexpr int kPointerRangeSize = 12;
inline constexpr unsigned kDeviceMemory = 2;
inline constexpr unsigned kNonBlockingStream = 1;
inline constexpr unsigned kBlockingEvent = 1;
inline constexpr unsigned kUntimedEvent = 2;
inline constexpr unsigned kPinReadOnly = 8;
inline constexpr int kRelaxedCapture = 2;

}  // namespace paceline::cuda
