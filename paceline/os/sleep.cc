#include "paceline/os/sleep.h"

#include <chrono>
#include <ctime>

namespace paceline::os {

Duration time_slept() {
  timespec boot{};
  clock_gettime(CLOCK_BOOTTIME, &boot);
  return std::chrono::seconds(boot.tv_sec) + Duration(boot.tv_nsec) -
         std::chrono::steady_clock::now().time_since_epoch();
}

}  // namespace paceline::os
