#pragma once

#include <string>
#include <string_view>
#include <vector>

namespace paceline::os {

// Returns the numeric addresses at which other machines may reach this machine. The most likely one
// comes first, and IPv4 comes before IPv6.
std::vector<std::string> own_hosts();

// Returns the host at which a port listens on all network interfaces: "0.0.0.0" or "::". It is "::"
// if this machine has only IPv6, or if `known_host` is an IPv6 address. The user's IPv4 network may
// be private while IPv6 is public, so a port opens for IPv6 only in these cases.
std::string any_host(std::string_view known_host = {});

bool is_numeric_host(const std::string& host);  // True for an IPv4 or IPv6 address.

// These return a TCP socket that child processes do not inherit, or -1 with errno.
int open_tcp_socket(int family);
int accept_connection(int listener);

inline bool is_ipv6(std::string_view host) { return host.find(':') != host.npos; }

}  // namespace paceline::os
