// The functions of CUDA's driver that paceline/cuda/driver.h lists, for one GPU.

#include <algorithm>
#include <chrono>
#include <condition_variable>
#include <cstdlib>
#include <cstring>
#include <deque>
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
constexpr int kFailedAssert = 710;
constexpr int kNotSupported = 801;
constexpr int kUnknownError = 999;
constexpr auto kTimeout = std::chrono::seconds(60);

thread_local int contexts = 0;

struct State {
  std::mutex mutex;
  std::condition_variable_any changed;  // The fault, or the pinned memory.
  Fault fault{std::getenv("CUDA_STAND_IN_FAULT")};
  bool has_asserted = false;
  Arena arena;
  std::map<const std::byte*, std::size_t> pinned;  // Their sizes.
  std::deque<std::function<int()>> queue;          // Of all streams.
  std::size_t finished = 0;                        // Work that has left the queue.
  std::deque<std::size_t> events;                  // The work before each event.
  std::set<std::string> entries;
  std::size_t calls = 0;
  Profile profile;  // Of the last launch.

  int run_queue(std::size_t end) {
    for (; finished < end && !queue.empty(); ++finished) {
      const std::function<int()> work = std::move(queue.front());
      queue.pop_front();
      if (const int error = fault.is("dry") ? 0 : work()) return error;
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
  ++all.calls;
  if (all.has_asserted) return kFailedAssert;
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

// A real driver also copies pageable memory, but slowly. This one refuses it.
int copy(State& all, void* to, const void* from, std::size_t size) {
  const auto is_reachable = [&](const void* address) {
    return all.arena.contains(address) || all.pinned_from(address) >= size;
  };
  if (!is_reachable(to) || !is_reachable(from)) return kInvalidValue;
  log_copy(size);
  all.queue.emplace_back([=, &all] {
    const auto* const first = static_cast<const std::byte*>(from);
    std::vector<std::byte> bytes =
        all.arena.contains(from) ? all.arena.read(from, size) : std::vector(first, first + size);
    if (!all.arena.device_block_at(from).empty() && all.fault.hits("bits"))
      bytes.front() ^= std::byte{1};
    if (all.arena.contains(to)) {
      all.arena.write(to, bytes);
    } else {
      std::memcpy(to, bytes.data(), size);
    }
    return 0;
  });
  return 0;
}

void queue_launch(State& all, const std::string& entry, unsigned teams, unsigned threads,
                  void** arguments) {
  Launch launch{.blocks = *static_cast<std::size_t*>(arguments[1]),
                .scratch = *static_cast<float**>(arguments[2]),
                .scratch_floats = *static_cast<std::size_t*>(arguments[3]),
                .teams = teams,
                .threads = threads,
                .makes_profile = all.fault.is("profile")};
  entry.copy(launch.entry.data(), launch.entry.size() - 1);
  visit_kernel(entry, [&]<typename Kernel>(const Kernel*) {
    static_assert(sizeof(Kernel) <= sizeof launch.kernel);
    std::memcpy(launch.kernel.data(), arguments[0], sizeof(Kernel));
  });
  all.queue.emplace_back([launch, &all] {
    const std::optional<Profile> profile = all.arena.run(launch);
    all.profile = profile.value_or(Profile{});
    return profile ? 0 : kIllegalAddress;
  });
  all.has_asserted = all.fault.hits("assert");
}

int attribute_of(const Fault& fault, int attribute) {
  const auto architecture = static_cast<int>(fault.number_or("architecture", 10));
  if (attribute == 16) return static_cast<int>(fault.number_or("multiprocessors", 1));
  if (attribute == 75) return architecture / 10;
  return attribute == 76 ? architecture % 10 : 0;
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
  state().has_asserted = false;
  state().changed.notify_all();
  return std::exchange(state().fault, Fault(text)).has_hit();
}

std::size_t stand_in_count_calls() {
  const std::lock_guard lock(state().mutex);
  return state().calls;
}

void stand_in_last_profile(Profile* profile) {
  const std::lock_guard lock(state().mutex);
  *profile = state().profile;
}

// Returns false if the memory stays pinned.
bool stand_in_await_unpinning(const void* address) {
  State& all = state();
  const std::lock_guard lock(all.mutex);
  return all.changed.wait_for(all.mutex, kTimeout, [&] { return all.pinned_from(address) == 0; });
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
          : error == kFailedAssert   ? "device-side assert triggered"
                                     : "unknown error";
  return 0;
}

int cuInit(unsigned /*flags*/) { return stand_in_call(__func__); }

// The real NVRTC asks for the driver's cache, and crashes without this function.
int cuGetExportTable(const void** /*table*/, const void* /*id*/) { return kInvalidValue; }

int cuDriverGetVersion(int* version) {
  return call(__func__, [=](State&) { *version = 20'000; });
}

int cuDeviceGetCount(int* count) {
  return call(__func__, [=](State&) { *count = 1; });
}

int cuDeviceGet(int* device, int ordinal) {
  return call(__func__, [=](State&) { *device = ordinal; });
}

int cuDeviceGetAttribute(int* value, int attribute, int /*device*/) {
  return call(__func__, [=](State& all) { *value = attribute_of(all.fault, attribute); });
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

int cuEventCreate(std::size_t** event, unsigned /*flags*/) {
  return call_in_context(__func__, [=](State& all) { *event = &all.events.emplace_back(); });
}

int cuEventRecord(std::size_t* event, void* /*stream*/) {
  return call_in_context(__func__, [=](State& all) { *event = all.finished + all.queue.size(); });
}

int cuEventSynchronize(const std::size_t* event) {
  return call_in_context(__func__, [=](State& all) { return all.run_queue(*event); });
}

int cuModuleLoadData(void** module, const void* /*binary*/) {
  return call_in_context(__func__, [=](State& all) { *module = &all; });
}

int cuModuleGetFunction(const std::string** function, void* /*module*/, const char* name) {
  return call_in_context(__func__,
                         [=](State& all) { *function = &*all.entries.insert(name).first; });
}

int cuLaunchKernel(const std::string* function, unsigned teams, unsigned /*y*/, unsigned /*z*/,
                   unsigned threads, unsigned /*y*/, unsigned /*z*/, unsigned /*shared*/,
                   void* /*stream*/, void** arguments, void** /*extra*/) {
  return call_in_context(
      __func__, [=](State& all) { queue_launch(all, *function, teams, threads, arguments); });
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

int cuMemHostRegister_v2(void* address, std::size_t size, unsigned flags) {
  constexpr unsigned kReadOnly = 8;
  return call_in_context(__func__, [=](State& all) {
    if (flags == kReadOnly && all.fault.is("no_read_only")) return kNotSupported;
    all.pinned[static_cast<const std::byte*>(address)] = size;
    return 0;
  });
}

// It waits for the kernels of a busy device. The memory must be mapped until it returns.
int cuMemHostUnregister(void* address) {
  return call_in_context(__func__, [=](State& all) {
    const bool is_idle =
        all.changed.wait_for(all.mutex, kTimeout, [&] { return !all.fault.is("busy"); });
    if (!is_idle || msync(address, 1, MS_ASYNC) != 0) std::abort();
    all.pinned.erase(static_cast<const std::byte*>(address));
    all.changed.notify_all();
  });
}

int cuMemcpyAsync(void* to, const void* from, std::size_t size, void* /*stream*/) {
  return call_in_context(__func__, [=](State& all) { return copy(all, to, from, size); });
}

// The caller asks for the memory's type, the device's ordinal, and the allocation's start and size.
int cuPointerGetAttributes(unsigned count, const int* /*attributes*/, void** answers,
                           const void* address) {
  return call(__func__, [=](State& all) {
    const std::span<const std::byte> block = all.arena.device_block_at(address);
    *static_cast<unsigned*>(answers[0]) = block.empty() ? 0 : 2;
    *static_cast<int*>(answers[1]) = 0;
    if (count < 4) return;
    *static_cast<const void**>(answers[2]) = block.data();
    *static_cast<std::size_t*>(answers[3]) = block.size();
  });
}
// NOLINTEND(readability-identifier-naming)
}

}  // namespace stand_in
