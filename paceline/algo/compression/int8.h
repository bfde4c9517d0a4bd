#pragma once

#include <cstddef>
#include <memory>

#include "paceline/algo/compression/compressor.h"

namespace paceline::compression {

// Sends integers from -127 to 127 and one scale for each block of 256, which makes 1.016 bytes for
// each float. The error is at most 1/254 of the largest value in the block.
std::unique_ptr<Compressor> make_int8(std::size_t count);

}  // namespace paceline::compression
