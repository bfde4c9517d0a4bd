#pragma once

#include <cstdint>
#include <span>

#include "paceline/base/check.h"
#include "paceline/protocol/codec.h"

namespace paceline::protocol::testing {

// The first byte is the type, the rest the message. What is taken for a message has one encoding,
// the bytes that it came from.
inline void fuzz_codec(std::string_view text) {
  const auto input = std::as_bytes(std::span(text));
  if (input.empty()) return;
  const auto bytes = input.subspan(1);
  const auto message = decode(std::to_integer<std::uint32_t>(input[0]), bytes);
  if (!message) {
    PACELINE_CHECK(message.error().code == Code::Corruption, "bad bytes are corruption");
    return;
  }
  PACELINE_CHECK(encode(*message) == text.substr(1), "a message has one encoding");
  PACELINE_CHECK(!name_of(*message).empty(), "a message has a name");
}

}  // namespace paceline::protocol::testing
