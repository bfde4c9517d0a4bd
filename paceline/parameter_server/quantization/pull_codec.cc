#include "paceline/parameter_server/quantization/pull_codec.h"

#include <algorithm>
#include <vector>

#include "paceline/kernels/codec.h"

namespace paceline::parameter_server {

bool PullCodec::encode_difference(std::uint64_t seed, std::span<const float> weights,
                                  std::span<float> view, std::span<std::byte> bytes) const {
  std::vector<kernels::Byte> failures(layout_.pieces.size());
  const kernels::EncodePull kernel{.pieces = layout_.pieces.data(),
                                   .weights = weights.data(),
                                   .view = view.data(),
                                   .payload = reinterpret_cast<kernels::Byte*>(bytes.data()),
                                   .seed = static_cast<kernels::Word>(seed),
                                   .failures = failures.data()};
  processor_.run(kernel, launch_over(layout_.pieces));
  return std::ranges::count(failures, 1) == 0;
}

void PullCodec::decode(std::span<const std::byte> bytes, std::span<const float> base,
                       std::span<float> values) const {
  const kernels::DecodePull kernel{
      .pieces = layout_.pieces.data(),
      .payload = reinterpret_cast<const kernels::Byte*>(bytes.data()),
      .base = base.data(),
      .sums = values.data(),
      .streams = base.data() != values.data() && processing::should_stream(values.size())};
  processing::Launch launch{layout_.pieces.size(), layout_.count, 0};
  for (const kernels::Piece& piece : layout_.pieces)
    launch.scratch_floats =
        std::max(launch.scratch_floats, kernels::kStrip + piece.decoder_floats());
  processor_.run(kernel, launch);
}

}  // namespace paceline::parameter_server
