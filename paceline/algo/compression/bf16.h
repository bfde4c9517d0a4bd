#pragma once

#include <cstddef>
#include <memory>

#include "paceline/algo/compression/compressor.h"

namespace paceline::compression {

// The upper half of each float, rounded to the nearest, or to the even one of two: 2 bytes.
std::unique_ptr<Compressor> make_bf16(std::size_t count);

}  // namespace paceline::compression
