#include "paceline/cuda/context.h"

#include <array>

#include "paceline/base/hash.h"

namespace paceline::cuda {
namespace {

struct Allocation {
  unsigned type = 0;
  int ordinal = 0;
  const std::byte* first = nullptr;
  std::size_t size = 0;
};

// The driver leaves all zeros for memory that it does not know.
Result<Allocation> allocation_at(const Driver& driver, const void* address) {
  constexpr std::array kAsked{kPointerMemoryType, kPointerDeviceOrdinal, kPointerRangeStart,
                              kPointerRangeSize};
  Allocation found;
  std::array<void*, 4> answers{&found.type, &found.ordinal, static_cast<void*>(&found.first),
                               &found.size};
  return driver.pointer_attributes(kAsked.size(), kAsked.data(), answers.data(), address).map([&] {
    return found;
  });
}

Result<Properties> properties_of(const Driver& driver, int device) {
  std::array<char, 256> name{};
  Uuid uuid{};
  int major = 0;
  int minor = 0;
  int multiprocessors = 0;
  int version = 0;
  for (const Status& asked :
       {driver.device_name(name.data(), name.size() - 1, device), driver.device_uuid(&uuid, device),
        driver.device_attribute(&major, kCapabilityMajor, device),
        driver.device_attribute(&minor, kCapabilityMinor, device),
        driver.device_attribute(&multiprocessors, kMultiprocessorCount, device),
        driver.version(&version)}) {
    if (!asked) return fail(asked.error());
  }
  return Properties{name.data(), to_hex(uuid), 10 * major + minor, multiprocessors, version / 1000};
}

Result<int> choose_ordinal(const Driver& driver, const GpuChoice& choice) {
  if (choice.address != nullptr) {
    const auto found = allocation_at(driver, choice.address);
    if (!found) return fail(found.error());
    if (found->type == kDeviceMemory) return found->ordinal;
    return fail(Code::NotFound, "the model's device is no CUDA GPU");
  }
  int count = 0;
  if (const Status counted = driver.device_count(&count); !counted) return fail(counted.error());
  for (int ordinal = 0; ordinal < count; ++ordinal) {
    int device = 0;
    const auto found =
        driver.get_device(&device, ordinal).and_then([&] { return properties_of(driver, device); });
    if (!found) return fail(found.error());
    if (choice.uuid.empty() || choice.uuid == found->uuid) return ordinal;
  }
  return fail(Code::NotFound, "the GPU is not visible to this process");
}

}  // namespace

Result<std::shared_ptr<const Context>> Context::open(const GpuChoice& choice) {
  const auto driver = Driver::load();
  if (!driver) return fail(driver.error());
  const auto ordinal = choose_ordinal(*driver, choice);
  if (!ordinal) return fail(ordinal.error());
  int device = 0;
  Handle handle = nullptr;
  const Status retained = driver->get_device(&device, *ordinal).and_then([&] {
    return driver->retain_context(&handle, device);
  });
  if (!retained) return fail(retained.error());
  Context context(*driver, *ordinal);
  context.handle_.reset(handle, [release = driver->release_context, device](Handle) {
    static_cast<void>(release(device));
  });
  const auto properties = properties_of(*driver, device);
  if (!properties) return fail(properties.error());
  context.properties_ = *properties;
  return std::make_shared<const Context>(std::move(context));
}

Result<bool> Context::holds(const void* address) const {
  return bytes_held_from(address).map([](std::size_t bytes) { return bytes > 0; });
}

Result<std::size_t> Context::bytes_held_from(const void* address) const {
  return allocation_at(driver_, address).map([&](const Allocation& found) -> std::size_t {
    if (found.type != kDeviceMemory || found.ordinal != ordinal_) return 0;
    const std::size_t before = number_of(address) - number_of(found.first);
    return before < found.size ? found.size - before : 1;
  });
}

Result<MemoryInfo> Context::memory() const {
  MemoryInfo info;
  return within([&] { return driver_.memory_info(&info.free, &info.total); }).map([&] {
    return info;
  });
}

// In the default mode, an allocation would break a CUDA graph that the script is capturing.
Status Context::within(const std::function<Status()>& work) const {
  if (Status pushed = driver_.push_context(handle_.get()); !pushed) return pushed;
  int mode = kRelaxedCapture;
  const Status done = driver_.exchange_capture_mode(&mode).and_then([&] {
    const Status worked = work();
    const Status restored = driver_.exchange_capture_mode(&mode);
    return worked ? restored : worked;
  });
  Handle popped = nullptr;
  const Status left = driver_.pop_context(&popped);
  return done ? left : done;
}

}  // namespace paceline::cuda
