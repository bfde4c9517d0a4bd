#include "paceline/os/machine.h"

#include <algorithm>
#include <ctime>

#include <sys/random.h>
#include <sys/resource.h>
#include <unistd.h>

#include "paceline/os/control_groups.h"

namespace paceline::os {
namespace {

// The kernel can drop the page cache, so it does not count as used. It cannot drop shared memory.
std::uint64_t used_memory(const std::string& group) {
  const auto bytes = [&](const char* key) { return number_in(group + "/memory.stat", key); };
  if (const auto version1 = bytes("total_rss")) return *version1 + bytes("total_shmem").value_or(0);
  return bytes("anon").value_or(0) + bytes("shmem").value_or(0);
}

}  // namespace

std::string host_name() {
  char name[256] = {};
  return gethostname(name, sizeof name - 1) == 0 ? std::string(name) : "a host";
}

Memory memory(const std::string& root) {
  const auto bytes = [&](std::string_view name) {
    return 1024 * number_in(root + "/proc/meminfo", name).value_or(0);
  };
  Memory found{bytes("MemAvailable:"), bytes("MemTotal:")};
  if (found.total == 0) return found;
  std::uint64_t swap = bytes("SwapTotal:");
  std::uint64_t with_swap = found.total + swap;
  for (const std::string& group : control_groups(root, "memory")) {
    for (const char* const name : {"/memory.max", "/memory.limit_in_bytes"}) {
      const auto limit = number_in(group + name);
      if (!limit) continue;
      found.free = std::min(found.free, *limit - std::min(used_memory(group), *limit));
      found.total = std::min(found.total, *limit);
    }
    // Version 2 limits the swap, and version 1 the sum of memory and swap.
    swap = std::min(swap, number_in(group + "/memory.swap.max").value_or(swap));
    with_swap =
        std::min(with_swap, number_in(group + "/memory.memsw.limit_in_bytes").value_or(with_swap));
  }
  found.total = std::min(found.total + swap, with_swap);
  return found;
}

std::uint64_t memory_kills() { return number_in("/proc/vmstat", "oom_kill").value_or(0); }

Duration time_slept() {
  timespec boot{};
  clock_gettime(CLOCK_BOOTTIME, &boot);
  return std::chrono::seconds(boot.tv_sec) + Duration(boot.tv_nsec) -
         std::chrono::steady_clock::now().time_since_epoch();
}

Status draw_random(std::span<std::byte> bytes) {
  if (getentropy(bytes.data(), bytes.size()) == 0) return {};
  return fail(Code::Refused, "the system provides no random numbers");
}

std::uint64_t raise_file_limit(std::uint64_t wanted) {
  rlimit limit{};
  if (getrlimit(RLIMIT_NOFILE, &limit) != 0) return wanted;
  const rlimit raised{std::clamp<rlim_t>(wanted, limit.rlim_cur, limit.rlim_max), limit.rlim_max};
  return setrlimit(RLIMIT_NOFILE, &raised) == 0 ? raised.rlim_cur : limit.rlim_cur;
}

}  // namespace paceline::os
