#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>

#include "paceline/base/result.h"

// Gateways and their clients exchange packets inside TLS:
//
//   0  2  magic "PG"
//   2  1  version
//   3  1  kind
//   4  4  size of the body, little-endian
//
// docs/reference/wire-format.md describes the conversations.
namespace paceline::net {

enum class PacketKind : std::uint8_t {
  Request,
  Answer,
  Refusal,  // The gateway does not accept the caller. The body says why.
  Later,    // The gateway cannot serve the caller now. The body says why.
  Alive,    // Opens a channel between agents, and acknowledges a message or a link.
  Message,
  Link,  // The body is a process's hello. After an Alive, the two processes get the connection.
};

struct Packet {
  PacketKind kind = PacketKind::Alive;
  std::string body;
  bool operator==(const Packet&) const = default;
};

inline constexpr std::size_t kPacketHeaderBytes = 8;
std::size_t max_body_bytes(PacketKind kind);
// The body must be within its limit.
std::string encode_packet(PacketKind kind, std::string_view body = {});

// The reader splits a stream into packets, and knows no socket. Invariants:
//   (1) it takes no byte beyond the end of a packet;
//   (2) it refuses an unexpected kind and a size above the limit at the header;
//   (3) it allocates at most kStepBytes ahead of the bytes that have arrived. Only for an
//       Answer, which its caller has asked for, it reserves the whole size without touching it.
class PacketReader {
 public:
  static constexpr std::size_t kStepBytes = 16U << 10U;

  template <typename... Kinds>
  explicit PacketReader(Kinds... expected) : expected_((bit_of(expected) | ...)) {}

  // Returns the space for the next bytes. It is never empty.
  std::span<char> space();
  // The caller has filled the first n bytes of space(). It drops the reader after an error.
  Result<std::optional<Packet>> commit(std::size_t n);

 private:
  static unsigned bit_of(PacketKind kind) { return 1U << static_cast<unsigned>(kind); }
  Status take_header();

  unsigned expected_;
  std::optional<PacketKind> kind_;  // Null while the header arrives.
  std::size_t wanted_ = kPacketHeaderBytes;
  std::size_t filled_ = 0;
  std::string bytes_;
};

}  // namespace paceline::net
