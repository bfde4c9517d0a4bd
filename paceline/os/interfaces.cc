#include "paceline/os/interfaces.h"

#include <map>
#include <utility>

#include <arpa/inet.h>
#include <ifaddrs.h>
#include <net/if.h>
#include <netdb.h>
#include <netinet/in.h>

namespace paceline::os {

std::vector<std::string> own_hosts() {
  std::multimap<std::pair<bool, bool>, std::string> ranked;
  ifaddrs* all = nullptr;
  if (getifaddrs(&all) != 0) return {};
  for (const ifaddrs* each = all; each != nullptr; each = each->ifa_next) {
    const int family = each->ifa_addr == nullptr ? AF_UNSPEC : each->ifa_addr->sa_family;
    if (family != AF_INET && family != AF_INET6) continue;
    if ((each->ifa_flags & IFF_LOOPBACK) != 0 || (each->ifa_flags & IFF_RUNNING) == 0) continue;
    char text[NI_MAXHOST] = {};
    const socklen_t size = family == AF_INET ? sizeof(sockaddr_in) : sizeof(sockaddr_in6);
    if (getnameinfo(each->ifa_addr, size, text, sizeof text, nullptr, 0, NI_NUMERICHOST) != 0)
      continue;
    const std::string host = text;
    if (host.find('%') != host.npos) continue;  // Others cannot use this host's name of a link.
    // These belong to containers and virtual machines, or to an interface that got no address.
    const std::string_view card = each->ifa_name;
    const bool is_unlikely = card.starts_with("docker") || card.starts_with("br-") ||
                             card.starts_with("virbr") || card.starts_with("veth") ||
                             host.starts_with("169.254.");
    ranked.emplace(std::pair(is_unlikely, family == AF_INET6), host);
  }
  freeifaddrs(all);
  std::vector<std::string> hosts;
  hosts.reserve(ranked.size());
  for (auto& [rank, host] : ranked) hosts.push_back(std::move(host));
  return hosts;
}

bool is_numeric_host(const std::string& host) {
  in6_addr bytes{};
  return inet_pton(is_ipv6(host) ? AF_INET6 : AF_INET, host.c_str(), &bytes) == 1;
}

int open_tcp_socket(int family) { return socket(family, SOCK_STREAM | SOCK_CLOEXEC, 0); }

int accept_connection(int listener) { return accept4(listener, nullptr, nullptr, SOCK_CLOEXEC); }

std::string any_host(std::string_view known_host) {
  const std::vector<std::string> hosts = own_hosts();
  return is_ipv6(known_host) || (!hosts.empty() && is_ipv6(hosts.front())) ? "::" : "0.0.0.0";
}

}  // namespace paceline::os
