#include "paceline/os/pinning.h"

#include <algorithm>
#include <map>
#include <system_error>
#include <thread>
#include <utility>

#include <sys/mman.h>

#include "paceline/base/mutex.h"

namespace paceline::os {
namespace {

struct Pinnable {
  std::span<std::byte> bytes;
  bool is_read_only = false;
  bool was_tried = false;
  std::function<void()> unpin = {};
};

struct Pinnables {
  Mutex mutex;
  std::map<const std::byte*, Pinnable> by_end PACELINE_GUARDED_BY(mutex);
};

Pinnables& pinnables() {
  static Pinnables& all = *new Pinnables;  // Threads may outlive main().
  return all;
}

const std::byte* end_of(std::span<const std::byte> bytes) { return bytes.data() + bytes.size(); }

}  // namespace

void allow_pinning(std::span<std::byte> mapping, bool is_read_only) {
  Pinnables& all = pinnables();
  const MutexLock lock(all.mutex);
  all.by_end[end_of(mapping)] = {mapping, is_read_only};
}

void unpin_and_unmap(std::span<std::byte> mapping) {
  Pinnables& all = pinnables();
  std::function<void()> unpin;
  {
    const MutexLock lock(all.mutex);
    if (const auto entry = all.by_end.extract(end_of(mapping))) unpin = entry.mapped().unpin;
  }
  const auto end = [unpin, mapping] {
    if (unpin) unpin();
    munmap(mapping.data(), mapping.size());
  };
  if (!unpin) return end();
  try {
    std::thread(end).detach();
  } catch (const std::system_error&) {  // The system has refused a thread.
    end();
  }
}

MemoryRun pin_first_run(std::span<const std::byte> bytes, const Pin& pin) {
  Pinnables& all = pinnables();
  const auto up_to = [&](const std::byte* edge) {
    return std::min(bytes.size(), static_cast<std::size_t>(edge - bytes.data()));
  };
  Pinnable mapping;
  {
    const MutexLock lock(all.mutex);
    const auto next = all.by_end.upper_bound(bytes.data());
    if (next == all.by_end.end()) return {bytes.size()};
    const std::byte* const begin = next->second.bytes.data();
    if (std::less{}(bytes.data(), begin)) return {up_to(begin)};
    if (std::exchange(next->second.was_tried, true))
      return {up_to(next->first), next->second.unpin != nullptr};
    mapping = next->second;
  }
  const std::function<void()> unpin = pin(mapping.bytes, mapping.is_read_only);
  const MutexLock lock(all.mutex);
  all.by_end.at(end_of(mapping.bytes)).unpin = unpin;
  return {up_to(end_of(mapping.bytes)), unpin != nullptr};
}

}  // namespace paceline::os
