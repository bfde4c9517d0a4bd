#include "paceline/os/spill.h"

#include <algorithm>
#include <cerrno>
#include <cstdint>
#include <cstdlib>
#include <new>
#include <utility>

#include <fcntl.h>
#include <sys/mman.h>
#include <sys/vfs.h>
#include <unistd.h>

#include "paceline/base/check.h"
#include "paceline/base/copy.h"
#include "paceline/os/fd.h"
#include "paceline/os/shared_memory.h"

namespace paceline::os {
namespace {

// A draft leaves twice its size free, because a checkpoint of it may follow.
constexpr std::uint64_t kRoomOverSize = 3;
// Maximum number of bytes of a file that one page fault maps around its address.
constexpr std::size_t kFaultAround = std::size_t{2} << 20U;
constexpr std::size_t kMeasureEvery = std::size_t{32} << 20U;  // bytes

class FileMapping final : public Buffer {
 public:
  explicit FileMapping(std::span<std::byte> bytes) : Buffer(bytes), begin_(bytes.data()) {}
  ~FileMapping() override { unmap(bytes()); }

  void evict(std::span<const std::byte> part) const override {
    const auto offset = static_cast<std::size_t>(part.data() - begin_);
    const std::size_t from = std::max<std::size_t>(offset / kFaultAround, 1) - 1;
    const std::size_t to = std::min(offset + part.size() + kFaultAround, bytes().size());
    madvise(begin_ + from * kFaultAround, to - from * kFaultAround, MADV_DONTNEED);
  }

 private:
  std::byte* begin_;
};

// A file of tmpfs is memory. A network file system may stall a write for long, or report its
// failure only later.
bool is_local_disk(const struct statfs& status) {
  constexpr std::uint32_t kExt4 = 0xEF53, kXfs = 0x58465342, kBtrfs = 0x9123683E;
  constexpr std::uint32_t kZfs = 0x2FC12FC1, kF2fs = 0xF2F52010, kOverlay = 0x794C7630;
  const auto type = static_cast<std::uint32_t>(status.f_type);
  return type == kExt4 || type == kXfs || type == kBtrfs || type == kZfs || type == kF2fs ||
         type == kOverlay;
}

Fd open_unnamed(const std::string& folder, std::size_t size) {
  const char* const places[] = {folder.c_str(), std::getenv("TMPDIR"), "/var/tmp"};
  for (const char* const place : places) {
    struct statfs status {};
    if (place == nullptr || statfs(place, &status) != 0 || !is_local_disk(status)) continue;
    if (status.f_bavail * static_cast<std::uint64_t>(status.f_bsize) / kRoomOverSize < size)
      continue;
    Fd file(open(place, O_TMPFILE | O_EXCL | O_RDWR | O_CLOEXEC, 0600));
    if (file.is_open()) return file;
  }
  return {};
}

class FileDraft final : public Draft {
 public:
  FileDraft(Fd file, std::size_t size) : file_(std::move(file)), size_(size) {}

  void append(std::span<const std::byte> bytes) override {
    PACELINE_CHECK(memory_ || bytes.size() <= size_ - written_, "the bytes fit the draft");
    while (!memory_ && !bytes.empty()) {
      const ssize_t count = write(file_.get(), bytes.data(), bytes.size());
      if (count > 0) {
        written_ += static_cast<std::size_t>(count);
        bytes = bytes.subspan(static_cast<std::size_t>(count));
      } else if (count == 0 || errno != EINTR) {
        move_to_memory();
      }
    }
    if (memory_) memory_->append(bytes);
  }

  Payload finish() override { return memory_ ? memory_->finish() : written(); }

 private:
  Payload written() const {
    Payload bytes = map_for_reading(file_.get(), written_);
    if (!bytes && written_ > 0) throw std::bad_alloc();
    return bytes;
  }

  void move_to_memory() {
    memory_ = make_memory_draft(size_);
    read_in_slices(written(), [&](std::span<const std::byte> bytes) { memory_->append(bytes); });
    file_.reset();
  }

  Fd file_;
  std::size_t size_;
  std::size_t written_ = 0;
  std::unique_ptr<Draft> memory_;  // Replaces the file after a failure.
};

// Several processes may fill their drafts at once, so one measurement at the start is not enough.
class LargeDraft final : public Draft {
 public:
  LargeDraft(std::string folder, MutablePayload memory, std::function<Memory()> measure)
      : folder_(std::move(folder)), memory_(std::move(memory)), measure_(std::move(measure)) {}

  void append(std::span<const std::byte> bytes) override {
    if (!spilled_ && written_ + bytes.size() > measured_until_) spill_if_short();
    if (spilled_) return spilled_->append(bytes);
    PACELINE_CHECK(bytes.size() <= size_of(memory_) - written_, "the bytes fit the draft");
    copy_to(bytes, memory_->bytes().subspan(written_).begin());
    written_ += bytes.size();
  }

  Payload finish() override { return spilled_ ? spilled_->finish() : std::move(memory_); }

 private:
  void spill_if_short() {
    measured_until_ = written_ + kMeasureEvery;
    const std::size_t size = size_of(memory_);
    const auto [free, total] = measure_();
    if (free + written_ >= total / 4 + 4 * size) return;
    Fd file = open_unnamed(folder_, size);
    if (!file.is_open()) return;
    spilled_ = std::make_unique<FileDraft>(std::move(file), size);
    spilled_->append(std::exchange(memory_, nullptr)->bytes().first(written_));
  }

  std::string folder_;
  MutablePayload memory_;
  std::function<Memory()> measure_;
  std::size_t written_ = 0;
  std::size_t measured_until_ = 0;
  std::unique_ptr<Draft> spilled_;
};

}  // namespace

std::unique_ptr<Draft> make_large_draft(const std::string& folder, std::size_t size,
                                        std::function<Memory()> measure) {
  MutablePayload memory = size < kMinSpilled ? nullptr : map_private(size);
  if (!memory) return make_spilling_draft(folder, size);
  return std::make_unique<LargeDraft>(folder, std::move(memory), std::move(measure));
}

std::unique_ptr<Draft> make_spilling_draft(const std::string& folder, std::size_t size) {
  Fd file = size < kMinSpilled ? Fd() : open_unnamed(folder, size);
  if (!file.is_open()) return make_memory_draft(size);
  return std::make_unique<FileDraft>(std::move(file), size);
}

void discard(std::span<std::byte> bytes) {
  const auto page = static_cast<std::size_t>(sysconf(_SC_PAGESIZE));
  void* begin = bytes.data();
  std::size_t size = bytes.size();
  if (std::align(page, page, begin, size)) madvise(begin, size / page * page, MADV_DONTNEED);
}

Payload map_for_reading(int file, std::size_t size) {
  void* const at = mmap(nullptr, size, PROT_READ, MAP_PRIVATE, file, 0);
  if (at == MAP_FAILED) return nullptr;
  return std::make_shared<const FileMapping>(std::span(static_cast<std::byte*>(at), size));
}

}  // namespace paceline::os
