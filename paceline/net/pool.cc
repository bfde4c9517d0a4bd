#include "paceline/net/pool.h"

#include <algorithm>
#include <bit>
#include <iterator>
#include <map>
#include <new>
#include <utility>
#include <vector>

#include "paceline/base/mutex.h"
#include "paceline/os/peer_memory.h"
#include "paceline/os/shared_memory.h"
#include "paceline/os/spill.h"

namespace paceline::net {
namespace {

// Smallest buffer that comes straight from the system, because malloc may keep what the pool frees.
constexpr std::size_t kMinMapped = std::size_t{128} << 10U;
constexpr std::size_t kMinShared = std::size_t{2} << 20U;  // Smaller buffers are cheap to copy.
// A server has a snapshot or two for each worker of its host, however large the model is.
constexpr std::size_t kMinCachedBuffers = 32;
constexpr std::uint64_t kLongestPeriod = 32;
constexpr std::size_t kSmallest = 256;
constexpr std::size_t kLargest = std::size_t{1} << 46U;

// There are four size classes between two powers of two.
std::size_t class_of(std::size_t size) {
  if (size <= kSmallest) return kSmallest;
  if (size > kLargest) throw std::bad_alloc();
  const std::size_t step = std::bit_floor(size - 1) / 4;
  return (size + step - 1) / step * step;
}

using Memory = MutablePayload;  // It has the full size of its class.

const os::SharedMemory* as_shared(const Memory& memory) {
  return dynamic_cast<const os::SharedMemory*>(memory.get());
}

bool has_readers(const Memory& memory) {
  const os::SharedMemory* const shared = as_shared(memory);
  return shared != nullptr && shared->has_readers();
}

}  // namespace

struct Pool::Core {
  explicit Core(std::size_t max_bytes) : max_cached_bytes(max_bytes) {}

  // Returns cached memory of that size class, or null.
  Memory reuse(std::size_t size) PACELINE_EXCLUDES(mutex) {
    const MutexLock lock(mutex);
    auto& [cached, idle, first_take, last_take, period, has_shrunk] = free[size];
    last_take = ++statistics.taken;
    if (first_take == 0) first_take = last_take;
    const auto found = std::find_if_not(cached.rbegin(), cached.rend(), has_readers);
    if (found == cached.rend()) {
      if (size_of(reserved) == size && !has_readers(reserved)) {
        statistics.used_bytes += size;
        return std::exchange(reserved, nullptr);
      }
      if (std::exchange(has_shrunk, false)) period = std::min(4 * period, kLongestPeriod);
      return nullptr;
    }
    Memory memory = std::move(*found);
    if (static_cast<std::size_t>(cached.rend() - found) <= idle) --idle;
    cached.erase(std::next(found).base());
    ++statistics.reused;
    statistics.cached_bytes -= size;
    statistics.used_bytes += size;
    return memory;
  }

  Memory make(std::size_t size) PACELINE_EXCLUDES(mutex) {
    if (size >= kMinMapped) take_outdated(size);
    Memory memory;
    if (size >= kMinShared) memory = os::SharedMemory::make(size);
    if (!memory && size >= kMinMapped) memory = os::map_private(size);
    if (!memory) memory = HeapPool().take(size);
    const MutexLock lock(mutex);
    statistics.used_bytes += size;
    return memory;
  }

  void give_back(Memory memory) PACELINE_EXCLUDES(mutex) {
    const std::size_t size = memory->bytes().size();
    const MutexLock lock(mutex);
    statistics.used_bytes -= size;
    if (memory == reserve.lock()) {
      reserved = std::move(memory);
      return;
    }
    const std::size_t room = size >= kMinShared ? kMinCachedBuffers * size : 0;
    if (statistics.cached_bytes + size > std::max(max_cached_bytes, room)) return;
    free[size].cached.push_back(std::move(memory));
    statistics.cached_bytes += size;
  }

  // The caller frees the result, so that no thread waits for that.
  std::vector<Memory> take_idle() PACELINE_EXCLUDES(mutex) {
    const MutexLock lock(mutex);
    std::vector<Memory> taken;
    ++trims;
    for (auto& [size, each] : free) {
      if (trims % each.period != 0) continue;
      each.has_shrunk |= each.idle > 0;
      const auto end = each.cached.begin() + static_cast<std::ptrdiff_t>(each.idle);
      std::move(each.cached.begin(), end, std::back_inserter(taken));
      each.cached.erase(each.cached.begin(), end);
      statistics.cached_bytes -= size * std::exchange(each.idle, each.cached.size());
      if (each.last_take <= trimmed) each.first_take = 0;
    }
    trimmed = statistics.taken;
    return taken;
  }

  // Takes about `wanted` bytes from the classes that nobody has used since that class came into
  // use. So two classes that take turns do not push each other out.
  std::vector<Memory> take_outdated(std::size_t wanted) PACELINE_EXCLUDES(mutex) {
    const MutexLock lock(mutex);
    const std::uint64_t since = free[wanted].first_take;
    const std::size_t before = statistics.cached_bytes;
    std::vector<Memory> taken;
    for (auto& [size, each] : free) {
      if (size < kMinMapped || each.last_take >= since) continue;
      while (!each.cached.empty() && before - statistics.cached_bytes < wanted) {
        taken.push_back(std::move(each.cached.back()));
        each.cached.pop_back();
        statistics.cached_bytes -= size;
      }
      each.idle = std::min(each.idle, each.cached.size());
    }
    return taken;
  }

  struct SizeClass {
    std::vector<Memory> cached;  // Oldest first.
    std::size_t idle = 0;        // Buffers unused since the last trim.
    // Values of Statistics::taken. A pause from one trim to the next resets the first.
    std::uint64_t first_take = 0;
    std::uint64_t last_take = 0;
    // Calls of trim() for each one that counts. It grows when freed buffers are needed again, so
    // that they outlast a long step.
    std::uint64_t period = 1;
    bool has_shrunk = false;
  };

  const std::size_t max_cached_bytes;
  Mutex mutex;
  std::map<std::size_t, SizeClass> free PACELINE_GUARDED_BY(mutex);
  std::weak_ptr<Buffer> reserve PACELINE_GUARDED_BY(mutex);
  Memory reserved PACELINE_GUARDED_BY(mutex);  // That memory, while no caller has it.
  Statistics statistics PACELINE_GUARDED_BY(mutex);
  std::uint64_t trims PACELINE_GUARDED_BY(mutex) = 0;
  std::uint64_t trimmed PACELINE_GUARDED_BY(mutex) = 0;  // Value of `taken` at the last trim.
};

class Pool::Block final : public Buffer {
 public:
  Block(Memory memory, std::size_t size, std::shared_ptr<Core> core)
      : Buffer(memory->bytes().first(size)), memory_(std::move(memory)), core_(std::move(core)) {}
  ~Block() override { core_->give_back(std::move(memory_)); }

  const os::SharedMemory* shared() const { return as_shared(memory_); }

 private:
  Memory memory_;
  std::shared_ptr<Core> core_;
};

Pool::Pool(std::size_t max_cached_bytes) : core_(std::make_shared<Core>(max_cached_bytes)) {}
Pool::~Pool() = default;

MutablePayload Pool::take(std::size_t size) {
  const std::size_t size_class = class_of(size);
  Memory memory = core_->reuse(size_class);
  if (!memory) memory = core_->make(size_class);
  return std::make_shared<Block>(std::move(memory), size, core_);
}

std::unique_ptr<Draft> Pool::draft(std::size_t size) { return os::make_large_draft(folder_, size); }

std::unique_ptr<Draft> Pool::file_draft(std::size_t size) {
  return os::make_spilling_draft(folder_, size);
}

void Pool::reserve(std::size_t size, const std::stop_token& stop) {
  constexpr std::size_t kPage = 4096;
  const Memory memory = core_->make(class_of(size));
  for (std::size_t at = 0; at < size && !stop.stop_requested(); at += kPage)
    memory->bytes()[at] = {};
  {
    const MutexLock lock(core_->mutex);
    core_->reserve = memory;
  }
  core_->give_back(memory);
}

void Pool::trim() {
  core_->take_idle();
  os::drop_orphaned_mappings();
}

os::Fd Pool::share(const Buffer& buffer) {
  const auto* const block = dynamic_cast<const Block*>(&buffer);
  return block != nullptr && block->shared() != nullptr ? block->shared()->share() : os::Fd();
}

Pool::Statistics Pool::statistics() const {
  const MutexLock lock(core_->mutex);
  return core_->statistics;
}

}  // namespace paceline::net
