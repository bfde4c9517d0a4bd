#pragma once

#include <memory>

#include "paceline/algo/compression/compressor.h"

namespace paceline::compression {

// A matrix M [p, q] travels as the product of two thin ones, left [p, R] and right [R, q], in
// bytes. R is as large as a sixteenth of the matrix's bytes allows.
//
// One power iteration finds the two. It begins with the directions of the push before, because
// what changes a matrix is much the same from one push to the next. What is left out comes with
// later pushes (core/ps/push/compressed_push.h).
//
// Source: Vogels et al., "PowerSGD", NeurIPS 2019.
//
// Unlike the sketches of paceline/algo/coding, these do not add up, and so no code can carry them.
// But they need only half as many numbers, and no solver.
// Returns null if the matrix is too thin to gain anything.
std::unique_ptr<Compressor> make_low_rank(const TensorShape& matrix);

}  // namespace paceline::compression
