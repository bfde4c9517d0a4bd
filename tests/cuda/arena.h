#pragma once

#include <algorithm>
#include <bit>
#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include <fcntl.h>
#include <spawn.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <unistd.h>

#include "tests/cuda/launch.h"
#include "tests/cuda/profile.h"

namespace stand_in {

// PyTorch's simulated device computes on the host, so the host can read a Tensor.
enum class Kind : std::uint8_t { Device, Tensor, Pinned };

// The memory that the device's process can use, and that process.
class Arena {
 public:
  Arena() {
    constexpr std::uintptr_t kUnusedAddress = 0x2000'0000'0000;
    static_cast<void>(!ftruncate(file_, kArenaBytes));
    begin_ = next_ = static_cast<std::byte*>(
        mmap(std::bit_cast<void*>(kUnusedAddress), kArenaBytes, PROT_NONE, MAP_SHARED, file_, 0));
  }

  // A page that nobody may touch follows each block.
  std::byte* allocate(std::size_t size, Kind kind) {
    constexpr std::size_t kPage = 4096;
    constexpr std::size_t kMaxGarbage = std::size_t{1} << 20U;
    const std::size_t rounded = (size + kPage - 1) / kPage * kPage;
    std::vector<std::byte*>& freed = freed_[rounded];
    if (freed.empty()) freed.push_back(std::exchange(next_, next_ + rounded + kPage));
    std::byte* const address = freed.back();
    freed.pop_back();
    blocks_[address] = {size, rounded, kind};
    mprotect(address, rounded, kind == Kind::Device ? PROT_NONE : PROT_READ | PROT_WRITE);
    if (kind != Kind::Tensor)
      write(address, std::vector(std::min(size, kMaxGarbage), std::byte{0xcd}));
    if (kind == Kind::Device) used_ += size;
    return address;
  }

  void free(void* address) {
    const Block block = blocks_.extract(static_cast<std::byte*>(address)).mapped();
    freed_[block.rounded].push_back(static_cast<std::byte*>(address));
    if (block.kind == Kind::Device) used_ -= block.size;
  }

  std::size_t used() const { return used_; }

  // Returns the whole block, or nothing if the address is not on the device.
  std::span<const std::byte> device_block_at(const void* address) const {
    const auto next = blocks_.upper_bound(static_cast<const std::byte*>(address));
    if (next == blocks_.begin()) return {};
    const auto& [begin, block] = *std::prev(next);
    if (block.kind == Kind::Pinned || address >= begin + block.size) return {};
    return {begin, block.size};
  }
  bool contains(const void* address) const { return address >= begin_ && address < next_; }

  std::vector<std::byte> read(const void* address, std::size_t size) const {
    std::vector<std::byte> bytes(size);
    static_cast<void>(!pread(file_, bytes.data(), size, offset_of(address)));
    return bytes;
  }
  void write(void* address, std::span<const std::byte> bytes) const {
    static_cast<void>(!pwrite(file_, bytes.data(), bytes.size(), offset_of(address)));
  }

  // Returns null if the kernel has crashed.
  std::optional<Profile> run(const Launch& launch) {
    if (socket_ < 0) start_device();
    Profile profile;
    const bool has_run = send(socket_, &launch, sizeof launch, MSG_NOSIGNAL) == sizeof launch &&
                         recv(socket_, &profile, sizeof profile, MSG_WAITALL) == sizeof profile;
    return has_run ? std::optional(profile) : std::nullopt;
  }

 private:
  struct Block {
    std::size_t size = 0;
    std::size_t rounded = 0;
    Kind kind = Kind::Device;
  };

  off_t offset_of(const void* address) const {
    return static_cast<const std::byte*>(address) - begin_;
  }

  // The process ends when its socket closes.
  void start_device() {
    std::array<int, 2> ends{};
    socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends.data());
    posix_spawn_file_actions_t actions{};
    posix_spawn_file_actions_init(&actions);
    posix_spawn_file_actions_adddup2(&actions, ends[1], STDIN_FILENO);
    posix_spawn_file_actions_adddup2(&actions, file_, STDOUT_FILENO);
    posix_spawn_file_actions_addclosefrom_np(&actions, STDERR_FILENO);
    std::string program = DEVICE_PROGRAM;
    std::string address = std::to_string(std::bit_cast<std::uintptr_t>(begin_));
    const std::array<char*, 3> words{program.data(), address.data(), nullptr};
    pid_t process = 0;
    posix_spawn(&process, program.c_str(), &actions, nullptr, words.data(), nullptr);
    posix_spawn_file_actions_destroy(&actions);
    close(ends[1]);
    socket_ = ends[0];
  }

  int file_ = memfd_create("device", MFD_CLOEXEC);
  int socket_ = -1;
  std::byte* begin_ = nullptr;
  std::byte* next_ = nullptr;
  std::size_t used_ = 0;
  std::map<const std::byte*, Block> blocks_;
  std::map<std::size_t, std::vector<std::byte*>> freed_;  // By their rounded size.
};

}  // namespace stand_in
