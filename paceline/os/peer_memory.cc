#include "paceline/os/peer_memory.h"

#include <memory>
#include <utility>
#include <vector>

#include <fcntl.h>
#include <sys/mman.h>
#include <sys/stat.h>

#include "paceline/base/mutex.h"
#include "paceline/base/text.h"
#include "paceline/os/pinning.h"
#include "paceline/os/shared_memory.h"

namespace paceline::os {
namespace {

class PeerMapping final : public Buffer {
 public:
  using Buffer::Buffer;
  ~PeerMapping() override { unpin_and_unmap(bytes()); }
};

// The mapping keeps the file open, with its lock. Returns null if the system refuses.
MutablePayload map_peer_file(const Fd& file, std::size_t size, int sharing = MAP_PRIVATE) {
  // Nobody writes to a private mapping, so it shows the owner's later writes too.
  void* const memory = mmap(nullptr, size, PROT_READ, sharing, file.get(), 0);
  if (memory == MAP_FAILED) return nullptr;
  // Otherwise the forks of a DataLoader would hold the lock for as long as they live.
  static_cast<void>(madvise(memory, size, MADV_DONTFORK));
  return std::make_shared<PeerMapping>(std::span(static_cast<std::byte*>(memory), size));
}

// Only a shared mapping may be pinned. Older kernels refuse one for a file that is sealed against
// writes.
MutablePayload map_to_keep(const Fd& file, std::size_t size) {
  MutablePayload shared = map_peer_file(file, size, MAP_SHARED);
  if (!shared) return map_peer_file(file, size);
  allow_pinning(shared->bytes(), true);
  return shared;
}

// The start of a kept mapping, and a mapping of one page that holds the reader's lock.
class LockedView final : public Buffer {
 public:
  LockedView(const MutablePayload& kept, std::size_t size, Payload lock)
      : Buffer(kept->bytes().first(size)), kept_(kept), lock_(std::move(lock)) {}

 private:
  Payload kept_;
  Payload lock_;
};

class KeptMappings {
 public:
  // Returns a mapping of the whole file, or null.
  MutablePayload find_or_map(const Fd& handle, const struct stat& status)
      PACELINE_EXCLUDES(mutex_) {
    const auto size = static_cast<std::size_t>(status.st_size);
    const MutexLock lock(mutex_);
    for (const Entry& entry : entries_) {
      const bool is_same = entry.device == status.st_dev && entry.inode == status.st_ino;
      if (is_same && size_of(entry.mapping) == size) return entry.mapping;
    }
    std::erase_if(entries_, is_orphan);
    if (entries_.size() == kMaxEntries) return nullptr;
    Fd file = reopen(handle);
    MutablePayload mapping = has_owner(file) ? map_to_keep(file, size) : nullptr;
    if (mapping) entries_.push_back({status.st_dev, status.st_ino, std::move(file), mapping});
    return mapping;
  }

  void drop_orphans() PACELINE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    std::erase_if(entries_, is_orphan);
  }

 private:
  static constexpr std::size_t kMaxEntries = 64;  // Each takes a file descriptor.

  struct Entry {
    dev_t device;
    ino_t inode;
    Fd file;
    MutablePayload mapping;
  };
  static bool is_orphan(const Entry& entry) { return !has_owner(entry.file); }

  Mutex mutex_;
  std::vector<Entry> entries_ PACELINE_GUARDED_BY(mutex_);
};

KeptMappings& kept_mappings() {
  static KeptMappings& mappings = *new KeptMappings;  // Threads may outlive main().
  return mappings;
}

}  // namespace

Result<Payload> map_shared(const Fd& handle, std::size_t size) {
  // A read beyond the file's end would raise SIGBUS.
  const int seals = fcntl(handle.get(), F_GET_SEALS);
  struct stat status {};
  if (seals < 0 || (seals & F_SEAL_SHRINK) == 0 || fstat(handle.get(), &status) != 0 ||
      std::cmp_less(status.st_size, size)) {
    return fail(
        Code::Corruption,
        cat("a payload of ", size, " bytes without its shared memory (is `ulimit -n` too low?)"));
  }
  const MutablePayload kept = kept_mappings().find_or_map(handle, status);
  Payload locked = map_peer_file(handle, kept ? 1 : size);
  if (!locked)
    return fail(Code::Refused, cat("a payload of ", size, " bytes that cannot be mapped"));
  if (!kept) return locked;
  return std::make_shared<LockedView>(kept, size, std::move(locked));
}

void drop_orphaned_mappings() { kept_mappings().drop_orphans(); }

}  // namespace paceline::os
