// These tests run on the stand-in of tests/cuda.

#include "paceline/cuda/gpu.h"

#include <filesystem>
#include <fstream>
#include <vector>

#include <gmock/gmock.h>

#include "paceline/kernels/vectors.h"
#include "paceline/os/self.h"
#include "paceline/os/shared_memory.h"

namespace paceline::cuda::gpu_test {

class GpuTest : public ::testing::Test {
 protected:
  GpuTest() { set_fault(""); }

  // Returns whether the earlier fault has occurred.
  static bool set_fault(const std::string& text) {
    static const os::Library kStandIn = os::Library::load(STAND_IN_NVRTC).value();
    return reinterpret_cast<bool (*)(const char*)>(kStandIn.find("stand_in_set_fault"))(
        text.c_str());
  }

  // Moves a vector to the device, changes it there, and brings it back.
  static Status round_trip(Gpu& gpu, std::span<float> values) {
    gpu.memory().allow(0);
    const auto memory = gpu.memory().take(values.size_bytes());
    if (!memory) return fail(memory.error());
    float* const resident = floats(*memory).data();
    const std::vector<float> pulled(values.size(), 5);
    std::vector<float> start(values.size(), 1);
    const kernels::Copy up{values.data(), resident, values.size(), false};
    const kernels::Rebase change{resident, start.data(), pulled.data(), values.size()};
    const kernels::Copy down{resident, values.data(), values.size(), false};
    for (const auto kernel : std::initializer_list<processing::AnyKernel>{&up, &change, &down}) {
      const auto has_run = gpu.run_if_resident(kernel, processing::launch_over(values.size()));
      if (!has_run) return fail(has_run.error());
      EXPECT_TRUE(*has_run);
    }
    return {};
  }
};

TEST_F(GpuTest, ReportsEachFailedCallOrStillGivesTheResult) {
  int errors = 0;
  for (int call = 1; call == 1 || set_fault(""); ++call) {
    set_fault(cat("* * ", call));
    std::vector<float> values(300, 3);
    const Status done =
        Gpu::open({}, {}).and_then([&](const auto& gpu) { return round_trip(*gpu, values); });
    if (done) {
      EXPECT_THAT(values, ::testing::Each(7)) << call;
    } else {
      EXPECT_THAT(done.error().what, ::testing::HasSubstr("error")) << call;
      ++errors;
    }
  }
  EXPECT_GT(errors, 100);
}

TEST_F(GpuTest, LeavesAKernelOnTheHostsMemoryToTheCpu) {
  std::vector<float> values(10);
  const kernels::Fill fill{values.data(), values.size(), 1};
  EXPECT_EQ(Gpu::open({}, {}).value()->run_if_resident(&fill, {1}), false);
  EXPECT_THAT(values, ::testing::Each(0));
}

// The stand-in aborts if memory is still pinned when its address returns.
TEST_F(GpuTest, PinsSharedMemoryUntilItEnds) {
  const auto gpu = Gpu::open({}, {}).value();
  for (int round = 0; round < 2; ++round) {
    const MutablePayload shared = os::SharedMemory::make(8192);
    std::ranges::fill(floats(shared), 3.0F);
    ASSERT_TRUE(round_trip(*gpu, floats(shared)));
    EXPECT_EQ(floats(shared).back(), 7);
    EXPECT_TRUE(os::pin_first_run(shared->bytes(), nullptr).is_pinned);
  }
}

TEST_F(GpuTest, TakesNoMemoryFromTheScriptsReserve) {
  const auto gpu = Gpu::open({}, {}).value();
  EXPECT_EQ(gpu->memory().take(100).value(), nullptr);
  gpu->memory().allow(gpu->context().memory().value().free - 1000);
  MutablePayload first = gpu->memory().take(600).value();
  ASSERT_NE(first, nullptr);
  EXPECT_EQ(gpu->memory().take(600).value(), nullptr);
  first = nullptr;
  EXPECT_NE(gpu->memory().take(600).value(), nullptr);
}

TEST_F(GpuTest, RunsKernelsOnAFullDevice) {
  set_fault("* memory 0");
  std::vector<float> values(10);
  const kernels::Fill fill{values.data(), values.size(), 1};
  EXPECT_TRUE(Gpu::open({}, {}).value()->run(&fill, {1}));
  EXPECT_THAT(values, ::testing::Each(1));
}

TEST_F(GpuTest, StagesNoWholeVectorInTheScriptsReserve) {
  const auto gpu = Gpu::open({}, {}).value();
  gpu->memory().allow(gpu->context().memory().value().free);
  for (const bool stages_much : {false, true}) {
    const MutablePayload workspace = gpu->memory().take_workspace(100, stages_much).value();
    EXPECT_EQ(gpu->context().holds(workspace->bytes().data()), !stages_much);
  }
}

TEST_F(GpuTest, ReleasesTheContextOfAGpuThatItDoesNotUse) {
  set_fault("* cuDevicePrimaryCtxRelease_v2 1");
  EXPECT_TRUE(Gpu::open({}, {}));
  EXPECT_TRUE(set_fault(""));
}

TEST_F(GpuTest, CompilesOnceUnlessTheCacheIsDamaged) {
  const std::filesystem::path cache = cat(::testing::TempDir(), "kernels-", os::process_id());
  ASSERT_TRUE(Gpu::open({}, {.cache = cache}));
  set_fault("* nvrtcCompileProgram 1");
  EXPECT_TRUE(Gpu::open({}, {.cache = cache}));
  std::ofstream(std::filesystem::directory_iterator(cache)->path(), std::ios::app) << "damage";
  EXPECT_FALSE(Gpu::open({}, {.cache = cache}));
  std::filesystem::remove_all(cache);
}

}  // namespace paceline::cuda::gpu_test
