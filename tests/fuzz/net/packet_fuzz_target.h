#pragma once

#include <algorithm>
#include <string>
#include <string_view>

#include "paceline/base/check.h"
#include "paceline/net/packet.h"
#include "paceline/protocol/handshake.h"

namespace paceline::net::fuzzing {

// Returns the stream's packets, encoded again. The reader gets at most `max_bytes` bytes at a time.
inline std::string read_packets(std::string_view stream, std::size_t max_bytes) {
  PacketReader reader(PacketKind::Request, PacketKind::Answer, PacketKind::Refusal,
                      PacketKind::Alive, PacketKind::Message, PacketKind::Link);
  std::string all;
  while (!stream.empty()) {
    const std::span<char> space = reader.space();
    PACELINE_CHECK(!space.empty() && space.size() <= PacketReader::kStepBytes, "space is bounded");
    const std::size_t n = stream.copy(space.data(), std::min(space.size(), max_bytes));
    stream.remove_prefix(n);
    const auto packet = reader.commit(n);
    if (!packet) break;
    if (!*packet) continue;
    PACELINE_CHECK((*packet)->kind != PacketKind::Later, "only expected kinds come out");
    const auto ends = protocol::ends_of((*packet)->body);
    PACELINE_CHECK(!ends || std::max(ends->from.role, ends->to.role) <= Role::Evaluator,
                   "a hello names real roles");
    all += encode_packet((*packet)->kind, (*packet)->body);
  }
  return all;
}

// The first byte says how the stream is cut into pieces.
inline void fuzz_packet(std::string_view input) {
  if (input.empty()) return;
  const std::string_view stream = input.substr(1);
  const std::string whole = read_packets(stream, stream.size());
  PACELINE_CHECK(stream.starts_with(whole), "packets are what was sent");
  PACELINE_CHECK(read_packets(stream, 1U + static_cast<unsigned char>(input[0])) == whole,
                 "pieces do not matter");
}

}  // namespace paceline::net::fuzzing
