#include "paceline/os/shared_memory.h"

#include <exception>
#include <thread>
#include <utility>

#include <fcntl.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/stat.h>

#include "paceline/base/text.h"
#include "paceline/os/peer_memory.h"
#include "paceline/os/pinning.h"

namespace paceline::os {
namespace {

// The headers of glibc 2.28 lack F_SEAL_FUTURE_WRITE. Linux before 5.1 refuses this seal, and
// payloads then travel as copies.
constexpr int kSealFutureWrite = 0x10;

// Returns an empty span if the system refuses.
std::span<std::byte> map_memory(const Fd& file, std::size_t size, int sharing) {
  void* const memory = mmap(nullptr, size, PROT_READ | PROT_WRITE, sharing, file.get(), 0);
  if (memory == MAP_FAILED) return {};
  return {static_cast<std::byte*>(memory), size};
}

// The owner holds such a lock on the whole file. It is independent of the readers' locks.
struct flock record_lock(int type) {
  struct flock lock {};
  lock.l_type = static_cast<short>(type);
  return lock;
}

class PrivateMemory final : public Buffer {
 public:
  using Buffer::Buffer;
  ~PrivateMemory() override { unmap(bytes()); }
};

}  // namespace

void unmap(std::span<std::byte> bytes) {
  constexpr std::size_t kSlowToFree = std::size_t{64} << 20U;  // bytes
  try {
    if (bytes.size() >= kSlowToFree)
      return std::thread(munmap, bytes.data(), bytes.size()).detach();
  } catch (const std::exception&) {  // The system has refused a thread.
  }
  munmap(bytes.data(), bytes.size());
}

std::unique_ptr<SharedMemory> SharedMemory::make(std::size_t size) {
  rlimit files{};
  rlimit file_size{};  // A larger file would raise SIGXFSZ.
  if (getrlimit(RLIMIT_NOFILE, &files) != 0 || getrlimit(RLIMIT_FSIZE, &file_size) != 0 ||
      size > file_size.rlim_cur) {
    return nullptr;
  }
  Fd file(memfd_create("paceline", MFD_CLOEXEC | MFD_ALLOW_SEALING));
  // Most descriptors stay free for links and for the script.
  if (!file.is_open() || static_cast<rlim_t>(file.get()) > files.rlim_cur / 4) return nullptr;
  if (ftruncate(file.get(), static_cast<off_t>(size)) != 0) return nullptr;
  const std::span<std::byte> bytes = map_memory(file, size, MAP_SHARED);
  if (bytes.empty()) return nullptr;
  std::unique_ptr<SharedMemory> memory(new SharedMemory(bytes, std::move(file)));
  constexpr int kSeals = F_SEAL_SHRINK | F_SEAL_GROW | kSealFutureWrite | F_SEAL_SEAL;
  if (fcntl(memory->file_.get(), F_ADD_SEALS, kSeals) != 0) return nullptr;
  // A sandbox that emulates Linux may ignore locks. We would then overwrite what a peer reads.
  const Result<Payload> trial = map_shared(memory->share(), size);
  if (!trial || !memory->has_readers()) return nullptr;
  // Without this lock, readers only keep no mappings.
  struct flock owner = record_lock(F_RDLCK);
  static_cast<void>(fcntl(memory->file_.get(), F_OFD_SETLK, &owner));
  return memory;
}

SharedMemory::SharedMemory(std::span<std::byte> bytes, Fd file)
    : Buffer(bytes), file_(std::move(file)) {
  allow_pinning(bytes, false);
}

SharedMemory::~SharedMemory() { unpin_and_unmap(bytes()); }

Fd SharedMemory::share() const {
  // The file is opened again, because a duplicate would share its lock with our own descriptor.
  Fd handle = reopen(file_);
  if (flock(handle.get(), LOCK_SH | LOCK_NB) != 0) handle.reset();
  return handle;
}

bool SharedMemory::has_readers() const {
  return flock(file_.get(), LOCK_EX | LOCK_NB) != 0 || flock(file_.get(), LOCK_UN) != 0;
}

MutablePayload map_private(std::size_t size) {
  const std::span<std::byte> bytes = map_memory(Fd(), size, MAP_PRIVATE | MAP_ANONYMOUS);
  if (bytes.empty()) return nullptr;
  static_cast<void>(madvise(bytes.data(), size, MADV_HUGEPAGE));
  // After a DataLoader's fork, each write would copy a page.
  static_cast<void>(madvise(bytes.data(), size, MADV_DONTFORK));
  return std::make_shared<PrivateMemory>(bytes);
}

Fd reopen(const Fd& handle) {
  return Fd(open(cat("/proc/self/fd/", handle.get()).c_str(), O_RDONLY | O_CLOEXEC));
}

bool has_owner(const Fd& file) {
  struct flock lock = record_lock(F_WRLCK);
  return fcntl(file.get(), F_OFD_GETLK, &lock) == 0 && lock.l_type != F_UNLCK;
}

}  // namespace paceline::os
