// Checks how the kernels use a thread block, and that they give the CPU's bits in any shape.

#include <array>
#include <set>
#include <utility>
#include <vector>

#include "paceline/cuda/stand_in_test.h"
#include "paceline/kernels/codec.h"
#include "paceline/kernels/update.h"
#include "paceline/processing/tensor_list.h"
#include "tests/cuda/profile.h"

namespace paceline::cuda::kernels_test {

using kernels::Encoding;
using kernels::Piece;

// Runs each kernel over one piece, and returns all results.
class Sample {
 public:
  Sample(processing::Processor& processor, const Piece& piece)
      : processor_(processor), piece_(piece) {
    for (std::size_t i = 0; i < count_; ++i) {
      gradient_[i] = static_cast<float>(kernels::random_word(1, i)) * 0x1p-31F - 1;
      gradient_[i] *= static_cast<float>(1 + i % 7);
      weights_[i] = static_cast<float>(kernels::random_word(2, i)) * 0x1p-35F;
    }
  }

  void run_codec() {
    kernels::Byte failure = 0;
    run(kernels::EncodePush{&piece_, gradient_.data(), weights_.data(), values_.data(),
                            payload_.data(), 7, &failure});
    const kernels::Term term{payload_.data(), 0.5F, &piece_};
    const kernels::Mean mean{&term, 1, 1.5F, piece_.decoder_floats()};
    const kernels::Range range{0, count_};
    const kernels::Rule rule(kernels::BufferStep{0.5F});
    const kernels::UpdateBlock block{range, &rule, 0};
    double squares = 0;
    run(kernels::MeasureMean{mean, &range, &squares});
    results_.push_back(static_cast<float>(squares));
    run(kernels::StoreMean{mean, &range, values_.data(), false});
    run(kernels::Update{
        .mean = mean, .blocks = &block, .weights = weights_.data(), .snapshot = values_.data()});

    piece_.has_scales = false;
    run(kernels::EncodePull{&piece_, gradient_.data(), weights_.data(), payload_.data(), 7,
                            &failure});
    run(kernels::DecodePull{&piece_, payload_.data(), weights_.data(), values_.data(), false});
  }

  void run_others() {
    using enum kernels::Element;
    std::vector<kernels::Half> halves(count_);
    const std::array tensor{processing::TensorView{gradient_.data(), Float32, 0, count_}};
    for (const processing::TensorView& flat :
         {processing::TensorView{values_.data(), Float32, 0, count_},
          processing::TensorView{halves.data(), BFloat16, 0, count_}}) {
      processing::gather(processor_, tensor, {&flat, 1}, 0.5F);
      processing::scatter(processor_, tensor, {&flat, 1}, 2);
    }
    processing::checksums(processor_, tensor);
    const kernels::Term term{halves.data(), 0.5F};
    std::vector<kernels::Half> mean(count_);
    run(kernels::StoreBFloat16Mean{&term, 1, mean.data(), count_});
    run(kernels::Copy{gradient_.data(), values_.data(), count_, false});
    run(kernels::Rebase{weights_.data(), values_.data(), gradient_.data(), count_});
    run(kernels::Fill{values_.data(), count_, 1});
  }

  const std::vector<float>& results() const { return results_; }

 private:
  template <typename Kernel>
  void run(const Kernel& kernel) {
    processor_.run(kernel, {1, count_, kernels::encoder_floats(piece_) + 2 * kernels::kStrip});
    results_.insert(results_.end(), values_.begin(), values_.end());
    results_.insert(results_.end(), payload_.begin(), payload_.end());
  }

  processing::Processor& processor_;
  Piece piece_;
  std::size_t count_ = piece_.count();
  std::vector<float> gradient_ = std::vector<float>(count_);
  std::vector<float> weights_ = gradient_;
  std::vector<float> values_ = gradient_;
  std::vector<kernels::Byte> payload_ = std::vector<kernels::Byte>(piece_.size());
  std::vector<float> results_;
};

// It is the processor too, and keeps the profile of each launch.
class KernelsTest : public StandInTest, public processing::SerialProcessor {
 public:
  void run_any(processing::AnyKernel kernel, const processing::Launch& launch) override {
    ASSERT_TRUE(gpu->run(kernel, launch));
    ask<void>("stand_in_last_profile",
              &profiles.emplace_back(kernel.index(), stand_in::Profile{}).second);
  }

  std::unique_ptr<Gpu> gpu = open();
  std::vector<std::pair<std::size_t, stand_in::Profile>> profiles;  // With the kernel's index.
};

TEST_F(KernelsTest, GiveTheBitsOfTheCpuInAnyShape) {
  for (const Encoding encoding : {Encoding::Int8, Encoding::Int4, Encoding::LowRank}) {
    for (const auto& [rows, columns] : {std::pair(1U, 2500U), {2U, 1U}, {301U, 7U}, {19U, 130U}}) {
      const Piece piece{encoding, rows, columns, 5, true};
      Sample on_gpu(*this, piece);
      Sample on_cpu(processing::serial_processor(), piece);
      on_gpu.run_codec();
      on_cpu.run_codec();
      EXPECT_TRUE(on_gpu.results() == on_cpu.results()) << rows << " x " << columns;
    }
  }
}

TEST_F(KernelsTest, UseAllThreadsWithCoalescedAccesses) {
  set_fault("* profile");
  for (const Encoding encoding : {Encoding::Int8, Encoding::Int4, Encoding::LowRank})
    Sample(*this, {encoding, 64, 512, 2, true}).run_codec();
  Sample(*this, {Encoding::Int8, 1, 8192, 0, true}).run_codec();
  Sample(*this, {Encoding::Float32, 8, 512}).run_codec();
  Sample(*this, {Encoding::Float32, 8, 512}).run_others();

  std::set<std::size_t> seen;
  for (const auto& [kernel, profile] : profiles) {
    EXPECT_LT(profile.idle_share(), 0.15) << "kernel " << kernel;
    EXPECT_LT(profile.scattered_share(), 0.01) << "kernel " << kernel;
    seen.insert(kernel);
  }
  EXPECT_EQ(seen.size(), std::variant_size_v<processing::AnyKernel>);
}

}  // namespace paceline::cuda::kernels_test
