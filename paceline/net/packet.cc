#include "paceline/net/packet.h"

#include <algorithm>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/text.h"
#include "paceline/protocol/handshake.h"
#include "paceline/protocol/little_endian.h"

namespace paceline::net {
namespace {

constexpr std::string_view kPacketMagic = "PG";
constexpr char kPacketVersion = 1;

}  // namespace

std::size_t max_body_bytes(PacketKind kind) {
  switch (kind) {
    case PacketKind::Request:
      return 256U << 10U;
    case PacketKind::Answer:
      return 16U << 20U;
    case PacketKind::Refusal:
    case PacketKind::Later:
      return 1U << 10U;
    case PacketKind::Message:
      return 1U << 20U;
    case PacketKind::Link:
      return protocol::kHelloBytes;
    case PacketKind::Alive:
      break;
  }
  return 0;
}

std::string encode_packet(PacketKind kind, std::string_view body) {
  PACELINE_CHECK(body.size() <= max_body_bytes(kind), "the sender has checked the size");
  std::string bytes(kPacketMagic);
  bytes += {kPacketVersion, static_cast<char>(kind), 0, 0, 0, 0};
  protocol::detail::store<std::uint32_t>(std::as_writable_bytes(std::span(bytes)), 4,
                                         static_cast<std::uint32_t>(body.size()));
  bytes += body;
  return bytes;
}

std::span<char> PacketReader::space() {
  bytes_.resize(std::min(wanted_, filled_ + kStepBytes));
  return std::span(bytes_).subspan(filled_);
}

Status PacketReader::take_header() {
  if (!bytes_.starts_with(kPacketMagic) || bytes_[2] != kPacketVersion) {
    return fail(Code::Corruption, "bytes of another protocol or version",
                "run the same version of Paceline everywhere");
  }
  const auto kind = static_cast<PacketKind>(bytes_[3]);
  if (kind > PacketKind::Link || (expected_ & bit_of(kind)) == 0) {
    return fail(Code::Corruption,
                cat("a packet of the unexpected kind ", static_cast<unsigned>(kind)));
  }
  const auto size = protocol::detail::load<std::uint32_t>(std::as_bytes(std::span(bytes_)), 4);
  if (size > max_body_bytes(kind)) {
    return fail(Code::Corruption,
                cat("a packet of ", size, " bytes, more than ", max_body_bytes(kind)));
  }
  kind_ = kind;
  wanted_ = size;
  filled_ = 0;
  bytes_.clear();
  // Growing in steps would copy each piece of a checkpoint through fresh pages.
  if (kind == PacketKind::Answer) bytes_.reserve(size);
  return {};
}

Result<std::optional<Packet>> PacketReader::commit(std::size_t n) {
  filled_ += n;
  if (!kind_ && filled_ == wanted_) {
    if (const Status taken = take_header(); !taken) return fail(taken.error());
  }
  if (!kind_ || filled_ < wanted_) return std::nullopt;
  Packet packet{*kind_, std::exchange(bytes_, {})};
  kind_.reset();
  wanted_ = kPacketHeaderBytes;
  filled_ = 0;
  return packet;
}

}  // namespace paceline::net
