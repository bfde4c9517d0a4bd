#include "paceline/os/probe.h"

#include <cerrno>
#include <memory>

#include <netdb.h>
#include <sys/socket.h>
#include <sys/time.h>

#include "paceline/os/fd.h"

namespace paceline::os {

bool is_silent(const std::string& ip, const std::string& port, std::chrono::seconds timeout) {
  addrinfo hints{};
  hints.ai_flags = AI_NUMERICHOST | AI_NUMERICSERV;
  hints.ai_socktype = SOCK_STREAM;
  addrinfo* found = nullptr;
  if (getaddrinfo(ip.c_str(), port.c_str(), &hints, &found) != 0) return false;
  const std::unique_ptr<addrinfo, void (*)(addrinfo*)> address(found, freeaddrinfo);
  const Fd link(socket(address->ai_family, SOCK_STREAM | SOCK_CLOEXEC, 0));
  const timeval limit{.tv_sec = timeout.count(), .tv_usec = 0};
  if (setsockopt(link.get(), SOL_SOCKET, SO_SNDTIMEO, &limit, sizeof limit) != 0) return false;
  if (connect(link.get(), address->ai_addr, address->ai_addrlen) == 0) return false;
  return errno == EINPROGRESS || errno == ETIMEDOUT || errno == EHOSTUNREACH;
}

}  // namespace paceline::os
