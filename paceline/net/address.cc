#include "paceline/net/address.h"

#include <sys/un.h>

#include "paceline/base/text.h"

namespace paceline::net {
namespace {

constexpr std::string_view kUnix = "unix:";
constexpr std::size_t kMaxName = sizeof(sockaddr_un::sun_path) - 1;  // The first byte is 0.

}  // namespace

Result<Address> parse_address(std::string_view text) {
  const auto wrong = [&](std::string_view what) {
    return fail(Code::InvalidArgument, cat("the address \"", text, "\" ", what),
                "write host:port, [::1]:port or unix:name");
  };
  if (text.starts_with(kUnix)) {
    const std::string_view name = text.substr(kUnix.size());
    if (name.empty()) return wrong("names no socket");
    if (name.size() > kMaxName) return wrong(cat("is longer than ", kMaxName, " characters"));
    return Address{Address::Kind::Unix, {}, 0, std::string(name)};
  }
  const std::size_t colon = text.rfind(':');
  if (colon == std::string_view::npos) return wrong("has no port");
  std::string_view host = text.substr(0, colon);
  const auto port = parse_uint(text.substr(colon + 1));
  if (!port || *port > 65535) return wrong("has no port from 0 to 65535");
  const bool bracketed = host.starts_with('[') && host.ends_with(']');
  if (bracketed) host = host.substr(1, host.size() - 2);
  if (host.empty()) return wrong("has no host");
  if (!bracketed && host.find(':') != std::string_view::npos) {
    return wrong("needs brackets around its host");
  }
  return Address{Address::Kind::Tcp, std::string(host), static_cast<std::uint16_t>(*port), {}};
}

std::string to_string(const Address& address) {
  if (address.kind == Address::Kind::Unix) return cat(kUnix, address.name);
  const bool v6 = address.host.find(':') != std::string::npos;
  return v6 ? cat("[", address.host, "]:", address.port) : cat(address.host, ":", address.port);
}

}  // namespace paceline::net
