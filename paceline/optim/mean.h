#pragma once

#include <algorithm>
#include <cstdint>
#include <span>
#include <vector>

#include "paceline/base/tensor.h"
#include "paceline/kernels/mean.h"
#include "paceline/kernels/vectors.h"
#include "paceline/processing/processor.h"

namespace paceline::optim {

// Returns the weight of a batch relative to the largest batch of its update, which has weight 1. To
// get the mean, divide the weighted sum of the gradients by weight_of(total samples). With equal
// batches, this adds the gradients and divides by their number.
inline float weight_of(std::uint64_t samples, std::uint64_t largest) {
  return static_cast<float>(static_cast<double>(samples) / static_cast<double>(largest));
}

// Describes the vector ((w0 g0 + w1 g1) + w2 g2 + ...) / divisor. A kernel computes its values when
// it needs them (kernels/mean.h), so the mean and the decoded gradients take no memory. It refers
// to its gradients. Without any, it has zeros.
class Mean {
 public:
  Mean(std::size_t size, float divisor) : size_(size), divisor_(divisor) {}
  explicit Mean(std::span<const float> gradient, float divisor = 1);

  void add(std::span<const float> gradient, float weight);
  // The pieces cover the mean. All compressed gradients are cut at the same places.
  void add(std::span<const std::byte> payload, std::span<const kernels::Piece> pieces,
           float weight);
  void clear() { terms_.clear(); }

  std::size_t size() const { return size_; }
  kernels::Mean kernel() const { return {terms_.data(), terms_.size(), divisor_, decoder_floats_}; }
  processing::Launch launch(std::size_t blocks) const;

  // Calls visit(range) for the blocks of [begin, end). With a compressed gradient, the caller must
  // cut the whole mean in order, and only between tensors.
  template <typename Visit>
  void cut(std::size_t begin, std::size_t end, const Visit& visit) const {
    auto piece = std::ranges::lower_bound(pieces_, begin, {}, &kernels::Piece::first);
    while (begin < end) {
      const std::size_t count =
          pieces_.empty() ? std::min(kernels::kBlockFloats, end - begin) : (piece++)->count();
      visit(kernels::Range{begin, count});
      begin += count;
    }
  }

 private:
  std::size_t size_;
  float divisor_;
  std::vector<kernels::Term> terms_;
  std::span<const kernels::Piece> pieces_;
  std::size_t decoder_floats_ = 0;
};

// `out` has the mean's size, and overlaps none of its gradients.
void store(processing::Processor& processor, const Mean& mean, std::span<float> out);

// Squared norms. Each is finite if all its values are.
struct Squares {
  double trained = 0;
  double others = 0;  // Of buffers and frozen parameters.
};
// The mean's first values belong to `parts`. Any further ones count as trained.
Squares measure(processing::Processor& processor, const Mean& mean,
                std::span<const ShardPart> parts = {});

struct Weighted {
  std::span<const float> gradient;
  float weight = 1;
};

// Stores the mean of at least one gradient.
void mean_into(std::span<float> out, std::span<const Weighted> gradients, float divisor,
               processing::Processor& processor = processing::serial_processor());
// The same in bfloat16. Each term has as many values as `out`, and the weights add up to 1.
void mean_into(std::span<kernels::Half> out, std::span<const kernels::Term> terms,
               processing::Processor& processor);

}  // namespace paceline::optim
