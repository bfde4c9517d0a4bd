#pragma once

#include <cstdint>
#include <span>
#include <vector>

#include "paceline/lockstep/exchange/exchange.h"

// A delta is one message of a merge, in the buckets in which it is sent. A script reads and writes
// it as a stream: float32 values for the buffers, and then the blocks of compression/sparse.h for
// the trained weights. Without groups, those are float32 values too.
namespace paceline::lockstep {

struct Delta {
  std::uint32_t groups = 0;
  std::vector<std::pair<BucketFormat, Payload>> buckets = {};  // Each has the body of a Summand.
};

// Whatever the buckets hold, all workers read the same stream. It ends in zeros.
class DeltaReader {
 public:
  DeltaReader(const Delta& delta, const Layout& layout);  // The delta outlives the reader.
  void read(std::span<std::byte> bytes);

 private:
  void open_next();

  const Delta& delta_;
  std::size_t next_ = 0;  // bucket
  std::vector<std::byte> open_;
  std::size_t at_ = 0;
};

class DeltaWriter {
 public:
  // `layout` is sliced for the round.
  DeltaWriter(Layout layout, Encoding encoding, BufferPool& pool);
  void write(std::span<const std::byte> bytes);  // Ignores bytes after the end.

  const Delta& delta() const { return delta_; }
  bool is_complete() const { return payloads_.size() == layout_.buckets(); }
  const std::vector<Payload>& payloads() const { return payloads_; }  // as they are sent
  // Measures the trained weights. It is not finite if any value was not.
  const sparse::Magnitude& magnitude() const { return magnitude_; }

 private:
  void close_bucket(const BucketFormat& format);

  Layout layout_;
  Compression compression_;
  BufferPool& pool_;
  Delta delta_;
  std::vector<Payload> payloads_;
  MutablePayload open_;
  std::size_t at_ = 0;
  sparse::Magnitude magnitude_;
};

}  // namespace paceline::lockstep
