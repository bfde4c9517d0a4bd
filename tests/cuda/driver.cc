// The functions of CUDA's driver that paceline/cuda/driver.h lists, for one GPU.

#include <algorithm>
#include <cstdlib>
#include <cstring>
#include <fstream>
#include <functional>
#include <mutex>
#include <set>

#include "tests/cuda/arena.h"
#include "tests/cuda/faults.h"
#include "tests/cuda/kernel_types.h"

namespace stand_in {
namespace {

constexpr int kInvalidValue = 1;
constexpr int kOutOfMemory = 2;
constexpr int kNoContext = 201;
constexpr int kIllegalAddress = 700;
constexpr int kUnknownError = 999;

thread_local int contexts = 0;

struct State {
  std::mutex mutex;
  Fault fault{std::getenv("CUDA_STAND_IN_FAULT")};
  Arena arena;
  std::map<const std::byte*, std::size_t> pinned;  // Their sizes.
  std::vector<std::function<int()>> queue;         // Of all streams.
  std::set<std::string> entries;

  int run_queue() {
    for (const auto& work : std::exchange(queue, {})) {
      if (const int error = work()) return error;
    }
    return 0;
  }

  // Returns the number of pinned bytes from this address on.
  std::size_t pinned_from(const void* address) const {
    const auto* const first = static_cast<const std::byte*>(address);
    const auto next = pinned.upper_bound(first);
    if (next == pinned.begin()) return 0;
    const std::byte* const end = std::prev(next)->first + std::prev(next)->second;
    return first < end ? static_cast<std::size_t>(end - first) : 0;
  }
};

State& state() {
  static State& all = *new State;  // Threads may outlive main().
  return all;
}

// Runs work(state) unless the call is the faulty one. `work` may return an error.
template <typename Work>
int call(const char* function, const Work& work) {
  State& all = state();
  const std::lock_guard lock(all.mutex);
  if (all.fault.hits(function)) return kUnknownError;
  if constexpr (std::is_void_v<decltype(work(all))>) {
    work(all);
    return 0;
  } else {
    return work(all);
  }
}

template <typename Work>
int call_in_context(const char* function, const Work& work) {
  return contexts > 0 ? call(function, work) : kNoContext;
}

void log_copy(std::size_t size) {
  if (const char* const file = std::getenv("CUDA_STAND_IN_LOG")) {
    std::ofstream(file, std::ios::app)
        << program_invocation_short_name << " " << getpid() << " " << size << "\n";
  }
}

// A copy with pageable memory ends before its call does.
int copy(State& all, void* to, const void* from, std::size_t size) {
  const bool is_upload = all.arena.contains(to);
  if (is_upload == all.arena.contains(from)) return kInvalidValue;
  const std::size_t pinned = all.pinned_from(is_upload ? from : to);
  if (pinned > 0 && pinned < size) return kInvalidValue;
  log_copy(size);
  all.queue.emplace_back([=, &all] {
    if (is_upload) {
      all.arena.write(to, {static_cast<const std::byte*>(from), size});
      return 0;
    }
    std::vector<std::byte> bytes = all.arena.read(from, size);
    if (all.fault.hits("bits")) bytes.front() ^= std::byte{1};
    std::memcpy(to, bytes.data(), size);
    return 0;
  });
  return pinned > 0 ? 0 : all.run_queue();
}

void queue_launch(State& all, const std::string& entry, unsigned teams, void** arguments) {
  Launch launch{.blocks = *static_cast<std::size_t*>(arguments[1]),
                .scratch = *static_cast<float**>(arguments[2]),
                .scratch_floats = *static_cast<std::size_t*>(arguments[3]),
                .teams = teams};
  entry.copy(launch.entry.data(), launch.entry.size() - 1);
  visit_kernel(entry, [&]<typename Kernel>(const Kernel*) {
    static_assert(sizeof(Kernel) <= sizeof launch.kernel);
    std::memcpy(launch.kernel.data(), arguments[0], sizeof(Kernel));
  });
  all.queue.emplace_back([launch, &all] { return all.arena.run(launch) ? 0 : kIllegalAddress; });
}

}  // namespace

extern "C" {

// ---- for the tests, and for PyTorch's simulated device ----

int stand_in_call(const char* function) {
  return call(function, [](State&) {});
}

// Returns whether the earlier fault has occurred.
bool stand_in_set_fault(const char* text) {
  const std::lock_guard lock(state().mutex);
  state().queue.clear();
  return std::exchange(state().fault, Fault(text)).has_hit();
}

void* stand_in_allocate_tensor(std::size_t size) {
  const std::lock_guard lock(state().mutex);
  return size == 0 ? nullptr : state().arena.allocate(size, Kind::Tensor);
}

void stand_in_free_tensor(void* address) {
  const std::lock_guard lock(state().mutex);
  if (address != nullptr) state().arena.free(address);
}

// ---- the driver ----

// NOLINTBEGIN(readability-identifier-naming)
int cuGetErrorString(int error, const char** text) {
  *text = error == kOutOfMemory      ? "out of memory"
          : error == kIllegalAddress ? "an illegal memory access was encountered"
                                     : "unknown error";
  return 0;
}

int cuInit(unsigned /*flags*/) { return stand_in_call(__func__); }

// The real NVRTC asks for the driver's cache, and crashes without this function.
int cuGetExportTable(const void** /*table*/, const void* /*id*/) { return kInvalidValue; }

int cuDriverGetVersion(int* version) {
  return call(__func__, [=](State&) { *version = 13'000; });
}

int cuDeviceGetCount(int* count) {
  return call(__func__, [=](State&) { *count = 1; });
}

int cuDeviceGet(int* device, int ordinal) {
  return call(__func__, [=](State&) { *device = ordinal; });
}

// It has the compute capability 9.0, and one multiprocessor.
int cuDeviceGetAttribute(int* value, int attribute, int /*device*/) {
  return call(__func__, [=](State&) { *value = attribute == 75 ? 9 : attribute == 16 ? 1 : 0; });
}

int cuDeviceGetName(char* name, int size, int /*device*/) {
  return call(__func__,
              [=](State&) { std::strncpy(name, "stand-in", static_cast<std::size_t>(size)); });
}

int cuDeviceGetUuid_v2(void* uuid, int /*device*/) {
  return call(__func__, [=](State&) { std::memset(uuid, 7, 16); });
}

int cuDevicePrimaryCtxRetain(void** context, int /*device*/) {
  return call(__func__, [=](State& all) { *context = &all; });
}

int cuDevicePrimaryCtxRelease_v2(int /*device*/) { return stand_in_call(__func__); }

int cuCtxPushCurrent_v2(void* /*context*/) {
  return call(__func__, [](State&) { ++contexts; });
}

int cuCtxPopCurrent_v2(void** /*context*/) {
  --contexts;
  return stand_in_call(__func__);
}

int cuThreadExchangeStreamCaptureMode(int* /*mode*/) { return stand_in_call(__func__); }

int cuStreamCreateWithPriority(void** stream, unsigned /*flags*/, int /*priority*/) {
  return call_in_context(__func__, [=](State& all) { *stream = &all; });
}

int cuEventCreate(void** event, unsigned /*flags*/) {
  return call_in_context(__func__, [=](State& all) { *event = &all; });
}

int cuEventRecord(void* /*event*/, void* /*stream*/) {
  return call_in_context(__func__, [](State&) {});
}

int cuEventSynchronize(void* /*event*/) {
  return call_in_context(__func__, [](State& all) { return all.run_queue(); });
}

int cuModuleLoadData(void** module, const void* /*binary*/) {
  return call_in_context(__func__, [=](State& all) { *module = &all; });
}

int cuModuleGetFunction(const std::string** function, void* /*module*/, const char* name) {
  return call_in_context(__func__,
                         [=](State& all) { *function = &*all.entries.insert(name).first; });
}

int cuLaunchKernel(const std::string* function, unsigned teams, unsigned /*y*/, unsigned /*z*/,
                   unsigned /*threads*/, unsigned /*y*/, unsigned /*z*/, unsigned /*shared*/,
                   void* /*stream*/, void** arguments, void** /*extra*/) {
  return call_in_context(__func__,
                         [=](State& all) { queue_launch(all, *function, teams, arguments); });
}

int cuMemGetInfo_v2(std::size_t* free, std::size_t* total) {
  return call_in_context(__func__, [=](State& all) {
    *total = all.fault.memory();
    *free = *total - std::min(*total, all.arena.used());
  });
}

int cuMemAlloc_v2(void** address, std::size_t size) {
  return call_in_context(__func__, [=](State& all) {
    if (size == 0) return kInvalidValue;
    if (all.arena.used() + size > all.fault.memory()) return kOutOfMemory;
    *address = all.arena.allocate(size, Kind::Device);
    return 0;
  });
}

int cuMemAllocHost_v2(void** address, std::size_t size) {
  return call_in_context(__func__,
                         [=](State& all) { *address = all.arena.allocate(size, Kind::Pinned); });
}

int cuMemFree_v2(void* address) {
  return call_in_context(__func__, [=](State& all) { all.arena.free(address); });
}

int cuMemFreeHost(void* address) {
  return call_in_context(__func__, [=](State& all) { all.arena.free(address); });
}

int cuMemHostRegister_v2(void* address, std::size_t size, unsigned /*flags*/) {
  return call_in_context(__func__, [=](State& all) {
    if (all.pinned_from(address) > 0) std::abort();  // A mapping has ended while it was pinned.
    all.pinned[static_cast<const std::byte*>(address)] = size;
  });
}

int cuMemHostUnregister(void* address) {
  return call_in_context(
      __func__, [=](State& all) { all.pinned.erase(static_cast<const std::byte*>(address)); });
}

int cuMemcpyAsync(void* to, const void* from, std::size_t size, void* /*stream*/) {
  return call_in_context(__func__, [=](State& all) { return copy(all, to, from, size); });
}

// The caller asks for the type of the memory, and then for the device's ordinal.
int cuPointerGetAttributes(unsigned /*count*/, const int* /*attributes*/, void** answers,
                           const void* address) {
  return call(__func__, [=](State& all) {
    *static_cast<unsigned*>(answers[0]) = all.arena.is_on_device(address) ? 2 : 0;
    *static_cast<int*>(answers[1]) = 0;
  });
}
// NOLINTEND(readability-identifier-naming)
}

}  // namespace stand_in
