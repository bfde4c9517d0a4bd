#include "paceline/os/watched_file.h"

#include <array>
#include <atomic>
#include <csignal>
#include <cstdint>
#include <mutex>
#include <utility>

#include <sys/mman.h>

#include "paceline/os/file.h"

namespace paceline::os {
namespace {

// A signal handler gets no argument of ours and may take no lock, so this table is global.
struct WatchedRange {
  std::atomic<const std::byte*> begin = nullptr;  // Null while the entry is free.
  std::atomic<std::size_t> size = 0;
  std::atomic<bool> is_lost = false;
};
std::array<WatchedRange, 4096> watched_ranges;
struct sigaction original_bus_action {};

// After the handler, the thread repeats its read.
void on_bus_error(int signal, siginfo_t* info, void*) {
  const bool is_fault = info->si_code > 0;  // Otherwise a process has sent the signal.
  for (WatchedRange& range : watched_ranges) {
    const auto begin = reinterpret_cast<std::uintptr_t>(range.begin.load());
    const auto offset = reinterpret_cast<std::uintptr_t>(info->si_addr) - begin;
    if (!is_fault || offset >= range.size) continue;
    range.is_lost = true;
    if (mmap(const_cast<std::byte*>(range.begin.load()), range.size, PROT_READ,
             MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0) != MAP_FAILED) {
      return;
    }
  }
  sigaction(signal, &original_bus_action, nullptr);
  if (!is_fault) raise(signal);
}

void handle_bus_errors() {
  struct sigaction action {};
  action.sa_sigaction = on_bus_error;
  action.sa_flags = SA_SIGINFO;
  sigaction(SIGBUS, &action, &original_bus_action);
}

}  // namespace

Result<std::unique_ptr<WatchedFile>> WatchedFile::open(const std::string& path) {
  static std::once_flag once;
  std::call_once(once, handle_bus_errors);
  Fd file;
  Result<Payload> bytes = map_file(path, &file);
  if (!bytes) return fail(bytes.error());
  for (std::size_t slot = 0; slot < watched_ranges.size(); ++slot) {
    WatchedRange& range = watched_ranges[slot];
    const std::byte* none = nullptr;
    if (!range.begin.compare_exchange_strong(none, (*bytes)->bytes().data())) continue;
    range.is_lost = false;
    range.size = size_of(*bytes);
    return std::unique_ptr<WatchedFile>(new WatchedFile(std::move(file), std::move(*bytes), slot));
  }
  return fail(Code::Refused, "this process has mapped too many files", "use fewer files", path);
}

WatchedFile::~WatchedFile() {
  watched_ranges[slot_].size = 0;
  watched_ranges[slot_].begin = nullptr;
}

std::string WatchedFile::stamp() const {
  return watched_ranges[slot_].is_lost ? "" : stamp_of(file_);
}

}  // namespace paceline::os
