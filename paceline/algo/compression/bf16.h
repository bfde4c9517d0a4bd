#pragma once

#include <cstddef>
#include <memory>

#include "paceline/algo/compression/compressor.h"

namespace paceline::compression {

// Keeps the upper 2 bytes of each float. It rounds to the nearest value, and ties to even.
std::unique_ptr<Compressor> make_bf16(std::size_t count);

}  // namespace paceline::compression
