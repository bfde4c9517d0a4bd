#pragma once

#include <cstddef>
#include <optional>
#include <string>
#include <string_view>

#include "paceline/protocol/handshake.h"

// When a link between two hosts stands, each gateway sends its process one message. The descriptor
// of the TCP socket comes with it.
//
//   0     4  magic "PCLT"
//   4    64  secret, which both gateways have exported from their TLS session
//   68  120  hello of the dialing process, as the gateway has checked it
namespace paceline::net {

struct Handover {
  static constexpr std::string_view kMagic = "PCLT";
  static constexpr std::size_t kSecretBytes = 64;
  static constexpr std::size_t kBytes = kMagic.size() + kSecretBytes + protocol::kHelloBytes;

  std::string secret;
  std::string hello;
};

inline std::string encode_handover(const Handover& handover) {
  return std::string(Handover::kMagic) + handover.secret + handover.hello;
}

inline std::optional<Handover> decode_handover(std::string_view bytes) {
  if (bytes.size() != Handover::kBytes || !bytes.starts_with(Handover::kMagic)) return std::nullopt;
  bytes.remove_prefix(Handover::kMagic.size());
  return Handover{std::string(bytes.substr(0, Handover::kSecretBytes)),
                  std::string(bytes.substr(Handover::kSecretBytes))};
}

}  // namespace paceline::net
