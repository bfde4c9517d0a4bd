#pragma once

#include <cstdint>
#include <string>
#include <string_view>

#include "paceline/base/result.h"

namespace paceline::net {

// An address is "127.0.0.1:7000", "[::1]:7000", "node17:7000" or "unix:/tmp/run/server-0".
struct Address {
  enum class Kind { Tcp, Unix };
  Kind kind = Kind::Tcp;
  std::string host;  // Without brackets, also for IPv6.
  std::uint16_t port = 0;
  std::string name;  // The path of a Unix socket.
  bool operator==(const Address&) const = default;
};

// Returns InvalidArgument with an example of a valid address.
Result<Address> parse_address(std::string_view text);
Result<Address> parse_tcp_address(std::string_view text);
std::string to_string(const Address& address);

// The internet does not lead to a private IP address. The loopback is private, and a name unknown.
enum class Scope : std::uint8_t { Unknown, Private, Public };
Scope scope_of(const std::string& host);

}  // namespace paceline::net
