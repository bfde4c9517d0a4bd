#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>

#include "paceline/base/result.h"
#include "paceline/protocol/messages.h"

// The codec turns messages into bytes and back. It finds the fields of each struct by itself, so
// a message's struct is its only definition. A field may be a bool, an unsigned integer, an
// enum, a float, a double, a std::string, a std::optional, a std::vector or another plain struct.
// docs/reference/wire-format.md describes the bytes.
namespace paceline::protocol {

// Returns the number of a message on the wire, which is its position in the variant, from 1.
inline std::uint32_t type_of(const Message& message) {
  return static_cast<std::uint32_t>(message.index()) + 1;
}
inline constexpr std::uint32_t kTypes =
    static_cast<std::uint32_t>(std::variant_size_v<MessageVariant>);

// Limits on what a peer may send, far above what a run needs.
inline constexpr std::size_t kMaxText = 16384;             // bytes; encode() cuts a longer text
inline constexpr std::size_t kMaxList = 1U << 22U;         // entries of a vector
inline constexpr std::uint32_t kMaxIndex = 1U << 20U;      // workers or servers
inline constexpr std::uint64_t kMaxFloats = 1ULL << 40U;   // floats in the parameter vector
inline constexpr std::uint64_t kMaxSamples = 1ULL << 62U;  // positions in the stream of samples

std::string encode(const Message& message);

// Accepts only bytes that encode() could have made, and only values that validate.h allows. It
// returns Corruption for everything else. It allocates memory only for data that it has read.
Result<Message> decode(std::uint32_t type, std::span<const std::byte> bytes);

}  // namespace paceline::protocol
