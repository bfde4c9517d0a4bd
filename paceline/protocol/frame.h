#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/bytes.h"
#include "paceline/base/result.h"
#include "paceline/protocol/messages.h"

// A frame is a message on a stream. It has a header of fixed size, the encoded message (the head)
// and the raw payload.
//
//   0   4  magic "PCL1"
//   4   2  type: the message's number, from 1; or kRefusal
//   6   2  flags: 1 if the payload is in shared memory, else 0
//   8   4  head_bytes
//   12  8  payload_bytes
//
// Numbers are little-endian. docs/reference/wire-format.md describes the whole conversation.
namespace paceline::protocol {

inline constexpr std::size_t kFrameHeaderBytes = 20;

// Type of a link's last frame if its sender could not decode a frame. The head says why.
inline constexpr std::uint16_t kRefusal = 0;

struct FrameHeader {
  std::uint16_t type = 0;
  std::uint32_t head_bytes = 0;
  std::uint64_t payload_bytes = 0;
  bool is_shared = false;  // The payload lies in shared memory and does not follow.
  bool operator==(const FrameHeader&) const = default;
};

std::array<std::byte, kFrameHeaderBytes> encode_header(const FrameHeader& header);
// Returns Corruption for a wrong magic, an unknown type or flag, or a length above the limits
// (payload_limit.h).
Result<FrameHeader> decode_header(std::span<const std::byte, kFrameHeaderBytes> bytes,
                                  const Limits& limits, std::uint64_t model_floats = 0);

// Returns the header and the head of a message. The caller sends the payload after them, unless it
// is in shared memory.
std::string encode_frame(const Message& message, std::uint64_t payload_bytes,
                         bool is_shared = false);
std::string encode_refusal(std::string_view why);

struct Frame {
  std::uint32_t type = 0;
  std::vector<std::byte> head;
  Payload payload;  // Null if there is none, or if it is in shared memory.
  std::uint64_t shared_bytes = 0;
};

// The reader splits a stream into frames, and knows no socket. The caller reads into the space that
// the reader names, so a large payload reaches its buffer without a copy:
//
//   n = read(reader.space());
//   reader.commit(n);
//   while (frame = reader.next()) ...
//
// Invariants: (1) the reader allocates nothing for a length above the limits; (2) it touches
// memory only as the bytes arrive; (3) after an error, every next() returns that error.
class FrameReader {
 public:
  // The pool outlives the reader.
  FrameReader(const Limits& limits, BufferPool& pool);

  // Later frames may have only the payloads that a model of this size needs.
  void limit_to_model(std::uint64_t floats) { model_floats_ = floats; }

  // Returns the space for the next bytes. It is not empty once next() has returned all frames.
  std::span<std::byte> space();
  // Reports that the caller has filled the first n bytes of the last space().
  void commit(std::size_t n);
  // Returns the next whole frame, or nullopt if it needs more bytes.
  Result<std::optional<Frame>> next();

  // Returns true if only a part of a frame has arrived.
  bool mid_frame() const { return state_ != State::Header || staged_begin_ != staged_end_; }

 private:
  enum class State { Header, Head, Payload, Draft, Broken };

  // Returns the part of the head or payload that is still missing.
  std::span<std::byte> target();
  bool fill_from_staging();
  bool fill_draft();
  Status begin_frame();
  void begin_payload();
  Frame finish_frame(Payload payload);
  Result<std::optional<Frame>> advance();  // May throw std::bad_alloc.

  Limits limits_;
  std::uint64_t model_floats_ = 0;
  BufferPool& pool_;
  State state_ = State::Header;
  Error error_;
  // Buffer into which one read can bring many small frames.
  std::vector<std::byte> staging_;
  std::size_t staged_begin_ = 0;
  std::size_t staged_end_ = 0;
  bool direct_ = false;  // The last space() was the target itself.
  FrameHeader header_;
  std::vector<std::byte> head_;
  MutablePayload payload_;
  std::unique_ptr<Draft> draft_;  // Target for a payload that may go to a file.
  std::size_t filled_ = 0;        // Bytes of the head or payload that have arrived.
};

}  // namespace paceline::protocol
