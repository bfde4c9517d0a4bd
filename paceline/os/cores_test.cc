#include "paceline/os/cores.h"

#include <thread>

#include <gtest/gtest.h>
#include <sched.h>

namespace paceline::os::cores_test {

TEST(Cores, APinnedThreadHasOne) {
  std::thread([] {
    cpu_set_t own{};
    CPU_SET(static_cast<unsigned>(sched_getcpu()), &own);
    ASSERT_EQ(sched_setaffinity(0, sizeof own, &own), 0);
    EXPECT_EQ(usable_cores(), 1U);
  }).join();
}

}  // namespace paceline::os::cores_test
