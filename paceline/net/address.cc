#include "paceline/net/address.h"

#include <algorithm>

#include <boost/asio/ip/address.hpp>
#include <boost/asio/ip/network_v4.hpp>

#include "paceline/base/text.h"
#include "paceline/net/asio.h"
#include "paceline/net/gateway.h"

namespace paceline::net {
namespace {

constexpr std::string_view kUnix = "unix:";
constexpr std::size_t kMaxName = 103;  // Longest socket path on macOS.
constexpr std::size_t kMaxHost = 253;  // Longest DNS name.

// An IPv6 address has colons, and may name its interface after a percent sign.
bool is_of_host(char c) {
  return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') ||
         std::string_view(".-_:%").find(c) != std::string_view::npos;
}

}  // namespace

Result<Address> parse_address(std::string_view text) {
  const auto wrong = [&](std::string_view what) {
    return invalid(cat("the address \"", text.substr(0, 300), "\" ", what),
                   "write host:port, [::1]:port or unix:path");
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
  if (host.size() > kMaxHost || !std::ranges::all_of(host, is_of_host)) {
    return wrong("has a host that is neither a name nor an IP address");
  }
  if (!bracketed && host.find(':') != std::string_view::npos) {
    return wrong("needs brackets around its host");
  }
  return Address{Address::Kind::Tcp, std::string(host), static_cast<std::uint16_t>(*port), {}};
}

Result<Address> parse_tcp_address(std::string_view text) {
  auto address = parse_address(text);
  if (!address || address->kind == Address::Kind::Tcp) return address;
  return invalid(cat("the address \"", text, "\" is not on the network"),
                 "write host:port or [::1]:port");
}

std::string to_string(const Address& address) {
  if (address.kind == Address::Kind::Unix) return cat(kUnix, address.name);
  const bool v6 = address.host.find(':') != std::string::npos;
  return v6 ? cat("[", address.host, "]:", address.port) : cat(address.host, ":", address.port);
}

Scope scope_of(const std::string& host) {
  ErrorCode is_name;
  const asio::ip::address ip = asio::ip::make_address(host, is_name);
  if (is_name) return Scope::Unknown;
  // Only 2000::/3 is public in IPv6. RFC 6890 lists the other ranges.
  if (ip.is_v6()) return ip.to_v6().to_bytes()[0] >> 5U == 1 ? Scope::Public : Scope::Private;
  for (const char* text : {"0.0.0.0/8", "10.0.0.0/8", "100.64.0.0/10", "127.0.0.0/8",
                           "169.254.0.0/16", "172.16.0.0/12", "192.168.0.0/16", "224.0.0.0/3"}) {
    if (asio::ip::network_v4(ip.to_v4(), 32).is_subnet_of(asio::ip::make_network_v4(text)))
      return Scope::Private;
  }
  return Scope::Public;
}

std::string to_string(const JoinToken& key) { return cat(key.address, "/", key.token); }

Result<JoinToken> parse_join_token(std::string_view text) {
  const std::size_t slash = text.find('/');
  const auto address = parse_tcp_address(text.substr(0, slash));
  const bool is_whole = slash != text.npos && slash + 1 < text.size();
  if (!is_whole || !address) {
    // The error does not quote the text, which may be a token with a typo.
    return invalid("expected ADDRESS:PORT/TOKEN",
                   "copy it from the machine on which the run was started");
  }
  return JoinToken{std::string(text.substr(0, slash)), std::string(text.substr(slash + 1))};
}

}  // namespace paceline::net
