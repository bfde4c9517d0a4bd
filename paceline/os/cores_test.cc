#include "paceline/os/cores.h"

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <random>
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

TEST(Cores, ProcessesDivideThemAndAQuotaLimitsThem) {
  const std::string root = testing::TempDir() + "cores-" + std::to_string(std::random_device()());
  const auto put = [&](const std::string& path, const char* text) {
    std::filesystem::create_directories(std::filesystem::path(root + path).parent_path());
    std::ofstream(root + path) << text;
  };
  const unsigned all = usable_cores(1, root);
  EXPECT_EQ(usable_cores(std::thread::hardware_concurrency(), root), 1U);

  put("/proc/self/cgroup", "0::/pod/container\n");
  put("/sys/fs/cgroup/pod/container/cpu.max", "max 100000\n");
  EXPECT_EQ(usable_cores(1, root), all);
  put("/sys/fs/cgroup/pod/cpu.max", "150000 100000\n");
  EXPECT_EQ(usable_cores(1, root), std::min(all, 2U));
  EXPECT_EQ(usable_cores(2, root), 1U);
  put("/sys/fs/cgroup/pod/cpu.max", "100000 100000\n");
  EXPECT_EQ(usable_cores(1, root), 1U);

  put("/proc/self/cgroup", "3:cpuset:/other\n2:cpu,cpuacct:/docker/hidden\n");
  put("/sys/fs/cgroup/cpu/cpu.cfs_period_us", "100000\n");
  put("/sys/fs/cgroup/cpu/cpu.cfs_quota_us", "-1\n");
  EXPECT_EQ(usable_cores(1, root), all);
  put("/sys/fs/cgroup/cpu/cpu.cfs_quota_us", "50000\n");
  EXPECT_EQ(usable_cores(1, root), 1U);
  std::filesystem::remove_all(root);
}

}  // namespace paceline::os::cores_test
