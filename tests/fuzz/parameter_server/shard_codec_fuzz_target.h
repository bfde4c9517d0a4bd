#pragma once

#include <cstring>
#include <string_view>
#include <vector>

#include "paceline/base/check.h"
#include "paceline/optim/mean.h"
#include "paceline/parameter_server/quantization/pull_codec.h"
#include "paceline/parameter_server/quantization/push_codec.h"

namespace paceline::parameter_server::fuzzing {

// Repeats the text until it has `size` bytes.
inline std::vector<std::byte> repeated_to(std::size_t size, std::string_view text) {
  std::vector<std::byte> bytes(size);
  for (std::size_t i = 0; i < size; ++i) bytes[i] = static_cast<std::byte>(text[i % text.size()]);
  return bytes;
}

// The first six bytes choose a compression and a shard, as a peer's messages do. The others serve
// as a push and as a pull. The sanitizers check the decoders' accesses. What they decode then
// serves as a gradient and as weights, which may be huge, tiny or not finite.
inline void fuzz_shard_codec(std::string_view text) {
  constexpr Compression kTypes[] = {Compression::LowRank, Compression::Int4, Compression::Int8};
  if (text.size() <= 6) return;
  const auto byte = [&](std::size_t i) {
    return std::uint32_t{static_cast<std::uint8_t>(text[i])};
  };
  const CompressionSpec spec{kTypes[byte(0) % 3], byte(1) % (CompressionSpec::kMaxRank + 1)};
  const ShardPart parts[] = {
      {.count = 40 * byte(2) + byte(3), .columns = byte(4), .first_column = byte(5)},
      {0},
      {2, TensorKind::Buffer}};
  text.remove_prefix(6);

  const ShardLayout push(spec, parts, ShardLayout::Direction::Push);
  std::vector<float> values(push.count);
  std::vector<std::byte> bytes = repeated_to(push.size, text);
  optim::Mean mean(push.count, 1);
  mean.add(bytes, push.pieces, 1);
  optim::store(processing::serial_processor(), mean, values);
  encode_push(processing::serial_processor(), push.pieces, 1, values, bytes);

  const PullCodec pull(spec, parts);
  bytes = repeated_to(pull.size(), text);
  std::vector<float> view(values.size());
  std::vector<float> decoded = view;
  pull.decode(bytes, view, values);
  if (!pull.encode_difference(1, values, view, bytes)) return;
  pull.decode(bytes, decoded, decoded);
  PACELINE_CHECK(std::memcmp(view.data(), decoded.data(), sizeof(float) * view.size()) == 0,
                 "server and worker have the same view");
}

}  // namespace paceline::parameter_server::fuzzing
