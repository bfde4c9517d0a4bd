#pragma once

#include <algorithm>
#include <string_view>

#include "paceline/base/check.h"
#include "paceline/trainers/images/image.h"

namespace paceline::trainers {

// Decodes the bytes, and resizes the image. The low limit on pixels keeps each input fast.
inline void fuzz_image(std::string_view bytes) {
  const auto image = decode_image(bytes, 1 << 16);
  if (!image) {
    PACELINE_CHECK(image.error().code == Code::Corruption, "bad bytes are corruption");
    return;
  }
  for (const Shape shape : {Shape{1, 5, 3}, Shape{3, 2, 7}}) {
    const Image result = fitted(*image, shape);
    PACELINE_CHECK(result.shape == shape && std::ssize(result.pixels) == shape.size(),
                   "the result has the requested shape");
    PACELINE_CHECK(result.is_16_bit || std::ranges::max(result.pixels) <= 255,
                   "no pixel exceeds white");
  }
}

}  // namespace paceline::trainers
