#pragma once

#include <string_view>
#include <vector>

#include "paceline/parameter_server/quantization/push_codec.h"

namespace paceline::core::ps::fuzzing {

// The bytes serve as a worker's quantized push. The sanitizers check the decoder's accesses.
inline void fuzz_push_codec(std::string_view bytes) {
  static constexpr ShardPart kParts[] = {{17}, {0}, {2, TensorKind::Buffer}};
  std::vector<float> gradient(17 + 2);
  for (const Compression type : {Compression::Int4, Compression::Int8})
    PushCodec::decode(type, kParts, std::as_bytes(std::span(bytes)), gradient);
}

}  // namespace paceline::core::ps::fuzzing
