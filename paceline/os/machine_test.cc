#include "paceline/os/machine.h"

#include <filesystem>
#include <fstream>
#include <random>

#include <gtest/gtest.h>

namespace paceline::os::machine_test {
namespace {

TEST(Machine, TheTightestControlGroupLimitsTheMemory) {
  const std::string root = testing::TempDir() + "machine-" + std::to_string(std::random_device()());
  const auto put = [&](const std::string& path, const char* text) {
    std::filesystem::create_directories(std::filesystem::path(root + path).parent_path());
    std::ofstream(root + path) << text;
  };
  EXPECT_EQ(memory(root).total, 0U);
  put("/proc/meminfo", "MemTotal: 100 kB\nMemAvailable: 50 kB\nSwapTotal: 1 kB\n");
  EXPECT_EQ(memory(root).free, 50U * 1024);

  put("/proc/self/cgroup", "0::/job/step\n");
  put("/sys/fs/cgroup/job/step/memory.max", "max\n");
  put("/sys/fs/cgroup/job/memory.max", "9000\n");
  put("/sys/fs/cgroup/job/memory.stat", "anon 2000\nfile 7000\n");
  EXPECT_EQ(memory(root).free, 7000U);
  EXPECT_EQ(memory(root).total, 9000U + 1024);
  put("/sys/fs/cgroup/job/memory.stat", "anon 2000\nfile 7000\nshmem 500\n");
  put("/sys/fs/cgroup/job/step/memory.swap.max", "0\n");
  EXPECT_EQ(memory(root).free, 6500U);
  EXPECT_EQ(memory(root).total, 9000U);

  put("/proc/self/cgroup", "5:cpu:/other\n4:memory:/docker/hidden\n");
  put("/sys/fs/cgroup/memory/memory.limit_in_bytes", "4000\n");
  put("/sys/fs/cgroup/memory/memory.stat", "rss 1\ntotal_rss 1000\n");
  EXPECT_EQ(memory(root).free, 3000U);
  put("/sys/fs/cgroup/memory/memory.stat", "shmem 1\ntotal_rss 1000\ntotal_shmem 500\n");
  put("/sys/fs/cgroup/memory/memory.memsw.limit_in_bytes", "4100\n");
  EXPECT_EQ(memory(root).free, 2500U);
  EXPECT_EQ(memory(root).total, 4100U);
  std::filesystem::remove_all(root);
}

}  // namespace
}  // namespace paceline::os::machine_test
