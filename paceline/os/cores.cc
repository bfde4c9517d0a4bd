#include "paceline/os/cores.h"

#include <thread>

#include <sched.h>

namespace paceline::os {

unsigned usable_cores() {
  cpu_set_t allowed;
  // The call fails on a machine with more than 1,024 cores.
  if (sched_getaffinity(0, sizeof allowed, &allowed) != 0)
    return std::thread::hardware_concurrency();
  return static_cast<unsigned>(CPU_COUNT(&allowed));
}

}  // namespace paceline::os
