#pragma once

#include <cstdint>
#include <memory>
#include <vector>

#include "paceline/core/outbox.h"

// A script's state may have gigabytes. As one message it would need that memory on both sides, and
// the link's heartbeats would wait behind it until the peer seems dead.
//
// A transfer moves a large payload over a link, after a message that gives its number and its size:
//
//   Sender --Chunk--> Receiver --ChunksTaken--> Sender
//
// The receiver writes the chunks to a draft of its pool. So neither side needs memory for the whole
// payload, and other messages wait behind one window at most. A broken link ends the transfer.
namespace paceline::core {

inline constexpr std::uint64_t kChunkBytes = std::uint64_t{512} << 10U;
inline constexpr std::uint64_t kWindowBytes = 8 * kChunkBytes;  // A slow link gets less.

// Size limit of a script's state. A receiver checks this before it takes any.
constexpr std::uint64_t max_state_bytes(std::uint64_t parameters) {
  return 256 * parameters + (std::uint64_t{1} << 30U);
}

// Invariant: at most one window is sent and not taken.
class Sender {
 public:
  // Sends the first window. The parts are sent as one payload.
  Sender(NodeId to, std::uint64_t number, std::vector<Payload> parts, std::uint64_t window_bytes,
         Outbox& out);

  void take(const protocol::ChunksTaken& taken, Outbox& out);  // Ignores other transfers.
  bool is_done() const { return taken_ == size_; }

 private:
  void fill_window(Outbox& out);

  NodeId to_;
  std::uint64_t number_;
  std::vector<Payload> parts_;
  std::uint64_t window_;
  std::uint64_t size_ = 0;
  std::uint64_t sent_ = 0;
  std::uint64_t taken_ = 0;
};

// Invariant: the draft has exactly the first bytes of the payload, and never more than its size.
class Receiver {
 public:
  Receiver(NodeId from, std::uint64_t number, std::uint64_t size, BufferPool& pool);

  // Ignores other transfers. Returns false if the chunk does not fit, so its sender is broken.
  bool take(const protocol::Chunk& chunk, const Payload& payload, Outbox& out);
  bool is_done() const { return taken_ == size_; }
  const Payload& payload() const { return payload_; }  // Null until the transfer is done.

 private:
  NodeId from_;
  std::uint64_t number_;
  std::uint64_t size_;
  std::uint64_t taken_ = 0;
  std::unique_ptr<Draft> draft_;
  Payload payload_;
};

// Tells the sender of a transfer that nobody wants the rest.
inline void decline_transfer(NodeId from, std::uint64_t number, Outbox& out) {
  out.send(from, protocol::ChunksTaken{number, ~std::uint64_t{0}});
}

}  // namespace paceline::core
