#include "paceline/cuda/gpu.h"

#include <cstring>
#include <filesystem>
#include <fstream>
#include <numeric>
#include <vector>

#include "paceline/cuda/stand_in_test.h"
#include "paceline/kernels/vectors.h"
#include "paceline/os/peer_memory.h"
#include "paceline/os/self.h"
#include "paceline/os/shared_memory.h"
#include "paceline/processing/tensor_list.h"

namespace paceline::cuda::gpu_test {

using ::testing::HasSubstr;

constexpr std::size_t kMegabyte = std::size_t{1} << 20U;

class ResidentProcessor final : public processing::SerialProcessor {
 public:
  explicit ResidentProcessor(Gpu& gpu) : gpu_(gpu) {}
  void run_any(processing::AnyKernel kernel, const processing::Launch& launch) override {
    EXPECT_EQ(gpu_.run_if_resident(kernel, launch), true);
  }

 private:
  Gpu& gpu_;
};

class GpuTest : public StandInTest {
 protected:
  static std::size_t free_bytes(const Gpu& gpu) { return gpu.context().memory().value().free; }

  // Returns the bytes of the device that the launch has taken.
  static std::size_t memory_for(Gpu& gpu, const processing::Launch& launch) {
    const std::size_t before = free_bytes(gpu);
    const kernels::Fill fill{nullptr, 0, 0};
    set_fault("* dry");
    EXPECT_TRUE(gpu.run(&fill, launch));
    return before - free_bytes(gpu);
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
      EXPECT_THAT(done.error().what, HasSubstr("error")) << call;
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

// The stand-in aborts if the memory ends before it is unpinned, or if this thread waits for that.
TEST_F(GpuTest, PinsSharedMemoryUntilItEndsAndNeverWaitsForABusyDevice) {
  const auto gpu = open();
  MutablePayload shared = os::SharedMemory::make(8192);
  const std::span<float> values = floats(shared);
  std::ranges::fill(values, 3.0F);
  ASSERT_TRUE(round_trip(*gpu, values));
  EXPECT_EQ(values.back(), 7);
  EXPECT_TRUE(os::pin_first_run(shared->bytes(), nullptr).is_pinned);
  set_fault("* busy");
  shared = nullptr;
  set_fault("");
  EXPECT_TRUE(ask<bool>("stand_in_await_unpinning", values.data()));
}

// The stand-in refuses to copy pageable memory.
TEST_F(GpuTest, CopiesThroughTheBounceBuffersIfItCannotPin) {
  const auto gpu = open();
  EXPECT_TRUE(gpu->try_pinning().of_peers);
  set_fault("* no_read_only");
  EXPECT_TRUE(gpu->try_pinning().of_own);
  EXPECT_FALSE(gpu->try_pinning().of_peers);

  constexpr std::size_t kSize = 2 * kBounceBytes + 1000;  // One buffer is used twice.
  const auto shared = os::SharedMemory::make(kSize);
  auto* const words = reinterpret_cast<std::uint32_t*>(shared->bytes().data());
  std::iota(words, words + kSize / sizeof *words, 0U);
  const Payload mapped = os::map_shared(shared->share(), kSize).value();
  gpu->memory().allow(0);
  const MutablePayload resident = gpu->memory().take(kSize).value();
  const MutablePayload copy = HeapPool().take(kSize);
  ResidentProcessor processor(*gpu);
  processing::copy(processor, floats(mapped), floats(resident));
  processing::copy(processor, floats(resident), floats(copy));
  EXPECT_EQ(std::memcmp(copy->bytes().data(), words, kSize), 0);
}

// The tensors are those of GPT-2. Each has an allocation of its own, which is the worst case.
TEST_F(GpuTest, MovesALargeModelInFewCallsOfTheDriver) {
  constexpr std::size_t kWidth = 768;
  std::vector<std::size_t> rows{50257, 1024, 1, 1};
  for (int layer = 0; layer < 12; ++layer)
    rows.insert(rows.end(), {1, 1, 3 * kWidth, 3, kWidth, 1, 1, 1, 4 * kWidth, 4, 4 * kWidth, 1});
  std::vector<processing::TensorView> tensors;
  std::size_t size = 0;
  for (const std::size_t count : rows) {
    void* const values = ask<void*>("stand_in_allocate_tensor", count * kWidth * sizeof(float));
    tensors.push_back({values, kernels::Element::Float32, size, count * kWidth});
    size += count * kWidth;
  }
  ASSERT_EQ(size, 124'439'808U);
  const MutablePayload shared = os::SharedMemory::make(size * sizeof(float));
  const std::array flat{floats(shared)};
  const auto gpu = open();
  ResidentProcessor processor(*gpu);
  set_fault("* dry");
  const auto before = ask<std::size_t>("stand_in_count_calls");
  processing::gather(processor, tensors, flat);
  processing::scatter(processor, tensors, flat);
  processing::checksums(processor, tensors);
  EXPECT_LT(ask<std::size_t>("stand_in_count_calls") - before, 850U);
}

TEST_F(GpuTest, BlamesTheCallerForAFailedAssert) {
  const auto gpu = open();
  set_fault("* assert 1");
  std::vector<float> values(10);
  EXPECT_EQ(round_trip(*gpu, values).error().code, Code::InvalidArgument);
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

TEST_F(GpuTest, StagesNoWholeVectorInTheScriptsReserveAndReturnsToTheDevice) {
  const std::shared_ptr context = Context::open({}).value();
  const auto memory = std::make_shared<Memory>(context);
  Workspace workspace(memory);
  const auto is_on_device = [&](std::size_t size) {
    return context->holds(workspace.reserve(size, size).value().data()).value();
  };
  memory->allow(context->memory().value().free);
  EXPECT_FALSE(is_on_device(100 * kMegabyte));
  EXPECT_TRUE(is_on_device(kMegabyte));
  memory->allow(0);
  EXPECT_TRUE(is_on_device(100 * kMegabyte));
}

TEST_F(GpuTest, HasABudgetForScratchMemory) {
  constexpr std::size_t kPiece = 2 * kMegabyte;  // floats
  const auto open_large = [] {
    set_fault("* multiprocessors 64");
    return open();
  };
  EXPECT_LT(memory_for(*open_large(), {66, kPiece + 1000, kPiece}), 20 * kMegabyte);
  const processing::Launch large{100, 100 * kPiece, kPiece};
  EXPECT_EQ(memory_for(*open_large(), large), 144 * kMegabyte);

  const auto gpu = open_large();
  gpu->memory().allow(free_bytes(*gpu) - 30 * kMegabyte);
  EXPECT_EQ(memory_for(*gpu, large), 30 * kMegabyte);
}

// The NVRTC on the search path knows only sm_10.
TEST_F(GpuTest, PrefersPyTorchsNvrtcIfItKnowsTheGpu) {
  const auto make_site = [](const char* name, const char* architectures) {
    std::filesystem::path site = cat(::testing::TempDir(), name, os::process_id());
    const std::filesystem::path library = site / "nvidia/cu20/lib/libnvrtc.so.20";
    std::filesystem::create_directories(library.parent_path());
    std::filesystem::create_directories(site / "torch/lib");
    std::filesystem::copy_file(STAND_IN_NVRTC, library);
    std::ofstream(library.string() + ".architectures") << architectures;
    return site;
  };
  const auto choice = [](const std::filesystem::path& site, int architecture) {
    set_fault(cat("* architecture ", architecture));
    const auto gpu = Gpu::open({}, {site / "torch/lib"});
    return gpu ? (*gpu)->compiler() : gpu.error().what;
  };
  const std::filesystem::path both = make_site("both-", "10 120 121");
  const std::string expected = cat("NVRTC 20.0 in ", (both / "nvidia/cu20/lib").string());
  EXPECT_EQ(choice(both, 10), expected + ", for sm_10");
  EXPECT_EQ(choice(both, 121), expected + ", for sm_121");
  EXPECT_EQ(choice(both, 123), expected + ", for sm_120");
  EXPECT_THAT(choice(both, 70), HasSubstr("NVRTC 20.0 does not know sm_70"));
  const std::filesystem::path newer = make_site("newer-", "120");
  EXPECT_THAT(choice(newer, 10), HasSubstr("/cuda, for sm_10"));
  std::filesystem::remove_all(both);
  std::filesystem::remove_all(newer);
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
