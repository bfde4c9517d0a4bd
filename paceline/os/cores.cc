#include "paceline/os/cores.h"

#include <algorithm>
#include <cstring>
#include <thread>

#include <sched.h>

#include "paceline/base/text.h"
#include "paceline/os/control_groups.h"

namespace paceline::os {
namespace {

unsigned cores_of_thread() {
  cpu_set_t allowed;
  // The call fails on a machine with more than 1,024 cores.
  if (sched_getaffinity(0, sizeof allowed, &allowed) != 0)
    return std::thread::hardware_concurrency();
  return static_cast<unsigned>(CPU_COUNT(&allowed));
}

// A thread that asks for all cores gets those of its cpuset.
unsigned cores_of_cpuset() {
  unsigned cores = 0;
  std::thread([&] {
    cpu_set_t all;
    std::memset(&all, 0xff, sizeof all);
    sched_setaffinity(0, sizeof all, &all);
    cores = cores_of_thread();
  }).join();
  return cores;
}

// A quota is the CPU time of a period. Version 2 has both numbers in one file.
std::optional<std::uint64_t> cores_of_quota(const std::string& group) {
  auto quota = number_in(group + "/cpu.cfs_quota_us");
  auto period = number_in(group + "/cpu.cfs_period_us");
  if (const auto version2 = number_in(group + "/cpu.max")) {
    quota = version2;
    period = number_in(group + "/cpu.max", cat(*version2));
  }
  if (!quota || !period || *period == 0) return std::nullopt;
  return (*quota + *period - 1) / *period;
}

}  // namespace

unsigned usable_cores(unsigned processes, const std::string& root) {
  std::uint64_t shared = cores_of_cpuset();
  for (const std::string& group : control_groups(root, "cpu"))
    shared = std::min(shared, cores_of_quota(group).value_or(shared));
  const auto share = static_cast<unsigned>(shared / std::max(1U, processes));
  return std::max(1U, std::min(cores_of_thread(), share));
}

}  // namespace paceline::os
