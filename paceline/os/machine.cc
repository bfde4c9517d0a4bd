#include "paceline/os/machine.h"

#include <algorithm>
#include <ctime>
#include <fstream>
#include <optional>

#include <sys/random.h>
#include <sys/resource.h>
#include <unistd.h>

namespace paceline::os {
namespace {

// Returns the number behind the word `name`, or the file's first word if the name is empty.
std::optional<std::uint64_t> number_in(const std::string& path, std::string_view name = {}) {
  std::ifstream file(path);
  for (std::string word; word != name && file >> word;) {
  }
  std::uint64_t value = 0;
  return file >> value ? std::optional(value) : std::nullopt;
}

// The files of a control group have these names. Page cache does not count as used.
struct GroupFiles {
  const char* mount;
  const char* limit;
  const char* used;  // A key of memory.stat.
};
constexpr GroupFiles kVersion1{"/sys/fs/cgroup/memory", "/memory.limit_in_bytes", "total_rss"};
constexpr GroupFiles kVersion2{"/sys/fs/cgroup", "/memory.max", "anon"};

// The limits of all groups above count too. In a container only the topmost folder may exist.
void apply_limits(const std::string& root, const GroupFiles& files, std::string group,
                  Memory& ram) {
  while (true) {
    const std::string folder = root + files.mount + group;
    if (const auto limit = number_in(folder + files.limit)) {
      const std::uint64_t used = number_in(folder + "/memory.stat", files.used).value_or(0);
      ram.free = std::min(ram.free, *limit - std::min(used, *limit));
      ram.total = std::min(ram.total, *limit);
    }
    const std::size_t slash = group.rfind('/');
    if (slash == std::string::npos) return;
    group.resize(slash);
  }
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
  std::ifstream groups(root + "/proc/self/cgroup");
  for (std::string line; std::getline(groups, line);) {  // A line is "4:memory:/a/b" or "0::/a/b".
    const std::size_t path = line.find(":/");
    if (path == std::string::npos) continue;
    const std::string_view kind = std::string_view(line).substr(0, path);
    if (kind == "0:") apply_limits(root, kVersion2, line.substr(path + 1), found);
    if (kind.ends_with("memory")) apply_limits(root, kVersion1, line.substr(path + 1), found);
  }
  if (found.total > 0) found.total += bytes("SwapTotal:");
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
