#pragma once

#include <cstddef>
#include <memory>

#include "paceline/algo/compression/compressor.h"

namespace paceline::compression {

// Whole numbers from -127 to 127, times a scale for each 256 of them: 1.016 bytes. So each is wrong
// by half a scale at most, which is a 254th of the largest one beside it.
std::unique_ptr<Compressor> make_int8(std::size_t count);

}  // namespace paceline::compression
