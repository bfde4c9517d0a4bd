#pragma once

#include <cmath>
#include <cstdint>
#include <map>
#include <span>
#include <vector>

#include "paceline/algo/compression/compressor.h"
#include "paceline/base/bytes.h"
#include "paceline/protocol/messages.h"

// This file turns the floats of one piece into its payload, and back.
namespace paceline::core::lockstep {

using protocol::Encoding;
using protocol::PieceFormat;

// `step` is that of compression::compress().
Payload pack(const PieceFormat& format, std::span<const float> values, BufferPool& pool,
             float step = 0);
bool fits(const PieceFormat& format, const Payload& payload);
// The payload must fit.
void unpack(const PieceFormat& format, const Payload& payload, std::span<float> values);
void add_unpacked(const PieceFormat& format, const Payload& payload, float factor,
                  std::span<float> sums);
// Returns the largest magnitude in the piece, without the header and the buffers.
float largest_in(const PieceFormat& format, const Payload& payload);

// Keeps what a lossy compression has dropped from each piece, for the next exchange (Seide et al.
// 2014). It takes 2 bytes for each float.
//
// Invariants: (1) the errors are finite; (2) only the error of a committed attempt is fed back, so
// garbage that the guard has refused does not return; (3) an error returns only to a piece of the
// same format. Only merges use Compression::Sparse, so gradients and weights never share an error.
class ErrorFeedback {
 public:
  static std::uint64_t id_of(const protocol::ExchangeId& exchange, std::uint32_t attempt);

  // Begins the attempt `id`, unless it has begun. `committed` is the id of the last commit.
  void begin(std::uint64_t id, std::uint64_t committed);
  // Adds the last error to the values, packs them, and keeps the new error. This overwrites the
  // values. They count `weight` times, which is not 0. Sparse takes about `bytes` bytes, or more
  // if its step would exceed `max_step`.
  Payload pack(const PieceFormat& format, std::span<float> values, double weight, BufferPool& pool,
               std::size_t bytes = 0, float max_step = HUGE_VALF);

 private:
  struct Error {
    std::vector<std::byte> bytes;
    double weight = 0;
  };
  using Errors = std::map<PieceFormat, Error>;

  std::uint64_t id_ = 0;
  Errors last_;
  Errors next_;
  std::size_t floats_ = 0;  // in `next_`
};

}  // namespace paceline::core::lockstep
