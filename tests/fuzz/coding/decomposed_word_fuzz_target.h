#pragma once

#include <cstring>
#include <string_view>
#include <vector>

#include "paceline/base/check.h"
#include "paceline/base/finite.h"
#include "paceline/coding/decomposed_word.h"
#include "paceline/coding/registry.h"

namespace paceline::coding::fuzzing {

// The bytes serve as a peer's word, and then as a worker's gradient.
inline void fuzz_decomposed_word(std::string_view bytes) {
  static constexpr TensorShape kTensors[] = {{7, 6}, {2}, {4, 9}};
  static constexpr std::uint32_t kRanks[] = {2, 0, 1};
  static constexpr std::uint32_t kSurvivors[] = {1};
  static const Made code = make_code("frc:s=1", 2, 1);
  std::vector<float> sum(7 * 6 + 2 + 4 * 9);
  const auto decodes = [&](std::span<const float> word) {
    const bool is_valid = check_decomposed(word, kTensors).has_value();
    const auto decoded = decode_decomposed(**code, kSurvivors, {&word, 1}, kTensors, sum);
    PACELINE_CHECK(decoded.has_value() == is_valid, "a server can decode what it has accepted");
    PACELINE_CHECK(!is_valid || is_finite(sum), "an accepted word gives finite numbers");
    return is_valid;
  };
  std::vector<float> values(bytes.size() / sizeof(float));
  if (!values.empty()) std::memcpy(values.data(), bytes.data(), values.size() * sizeof(float));
  decodes(values);

  values.resize(sum.size());
  if (!is_finite(values)) return;
  PACELINE_CHECK(decodes(decompose(values, kTensors, kRanks)), "a server accepts a worker's word");
}

}  // namespace paceline::coding::fuzzing
