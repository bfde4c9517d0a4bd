#pragma once

#include <array>
#include <cmath>
#include <cstdint>
#include <map>
#include <span>
#include <vector>

#include "paceline/base/bytes.h"
#include "paceline/compression/compressor.h"
#include "paceline/compression/sparse.h"
#include "paceline/processing/tensor_list.h"
#include "paceline/protocol/messages.h"

// This file turns the floats of one bucket into its payload, and back.
namespace paceline::lockstep {

namespace sparse = compression::sparse;
using processing::TensorView;
using protocol::BucketFormat;
using protocol::Encoding;

// A payload in Float32 or BFloat16 is dense. It has float32 values, and then bfloat16 values. The
// lossless floats are always among the first.
std::size_t dense_bytes(const BucketFormat& format);
// Returns these two parts, for the kernels. Only the payload's maker may write to them.
std::array<TensorView, 2> dense_parts(const BucketFormat& format, const Payload& payload);

// Only Sparse uses `groups` and `limit`, as in sparse::compress().
Payload pack(const BucketFormat& format, std::span<const float> values, BufferPool& pool,
             std::uint32_t groups = 1, float limit = HUGE_VALF);
bool fits(const BucketFormat& format, const Payload& payload);
// Adds the values of a sparse payload, times `factor`.
void add_unpacked(const BucketFormat& format, const Payload& payload, float factor,
                  std::span<float> sums);
// Measures a bucket of a merge, without the header and the buffers.
sparse::Magnitude magnitude_of(const BucketFormat& format, const Payload& payload);

// A sparse payload is a sum of one or two messages, so that the mean of two needs no arithmetic.
// Any other payload is its only summand.
struct Summand {
  float share = 1;
  std::uint32_t groups = 0;  // In a sparse payload, 0 stands for the receiver's own message.
  Payload body = {};         // The blocks, and then the lossless floats.
};
// Returns none if the payload is damaged. `own` is the receiver's payload for this bucket.
std::vector<Summand> summands_of(const BucketFormat& format, const Payload& payload,
                                 const Payload& own = {});
Payload pack_summands(std::span<const Summand> summands, BufferPool& pool);
Payload pack_blocks(std::uint32_t groups, std::span<const std::byte> blocks,
                    std::span<const float> lossless, BufferPool& pool);
std::size_t block_bytes(const BucketFormat& format, std::uint32_t groups);

// Keeps what compression has dropped from each mean of a merge, for the next exchange (Seide et al.
// 2014). It takes 2 bytes for each float.
//
// Invariants: (1) the errors are finite; (2) only the error of a committed attempt is fed back, so
// a corrupt gradient that the guard has refused does not return; (3) an error returns only to a
// bucket of the same format.
class ErrorFeedback {
 public:
  static std::uint64_t id_of(const protocol::ExchangeId& exchange, std::uint32_t attempt);

  // Begins the attempt `id`, unless it has begun. `committed` is the id of the last commit.
  void begin(std::uint64_t id, std::uint64_t committed);
  // Adds the last error to the values in place, packs them, and keeps the new error.
  Payload pack(const BucketFormat& format, std::span<float> values, BufferPool& pool,
               std::uint32_t groups = 1, float limit = HUGE_VALF);

 private:
  using Errors = std::map<BucketFormat, std::vector<kernels::Half>>;

  std::uint64_t id_ = 0;
  Errors last_;
  Errors next_;
  std::size_t floats_ = 0;  // in `next_`
};

}  // namespace paceline::lockstep
