#include "paceline/parameter_server/quantization/push_codec.h"

#include <algorithm>
#include <vector>

#include "paceline/kernels/codec.h"

namespace paceline::parameter_server {

bool encode_push(processing::Processor& processor, std::span<const kernels::Piece> pieces,
                 std::uint64_t seed, std::span<const float> gradient, std::span<std::byte> bytes,
                 const Feedback& feedback) {
  std::vector<kernels::Byte> failures(pieces.size());
  const kernels::EncodePush kernel{
      .pieces = pieces.data(),
      .gradient = gradient.data(),
      .residual = feedback.residual.empty() ? nullptr : feedback.residual.data(),
      .next_residual = feedback.next_residual.data(),
      .payload = reinterpret_cast<kernels::Byte*>(bytes.data()),
      .seed = static_cast<kernels::Word>(seed),
      .failures = failures.data()};
  processor.run(kernel, launch_over(pieces));
  return std::ranges::count(failures, 1) == 0;
}

}  // namespace paceline::parameter_server
