#include "paceline/os/socket.h"

#include <algorithm>
#include <array>
#include <cerrno>
#include <cstdint>
#include <cstring>
#include <vector>

#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <unistd.h>

namespace paceline::os {
namespace {

// This message for the kernel has room for exactly one descriptor.
struct Envelope {
  explicit Envelope(std::span<iovec> parts) {
    header.msg_iov = parts.data();
    header.msg_iovlen = parts.size();
    header.msg_control = control;
    header.msg_controllen = CMSG_LEN(sizeof(int));
  }
  msghdr header{};
  alignas(cmsghdr) char control[CMSG_SPACE(sizeof(int))]{};
};

// n is the result of the system call just before.
Transferred transferred(ssize_t n) {
  if (n < 0) return {.error = {errno, std::system_category()}};
  return {.bytes = static_cast<std::size_t>(n)};
}

bool set_socket_option(int socket, int level, int name, int value) {
  return setsockopt(socket, level, name, &value, sizeof value) == 0;
}

}  // namespace

void close_on_exec(int file) { static_cast<void>(fcntl(file, F_SETFD, FD_CLOEXEC)); }

// Not every system has each option. Without one, a dead peer is noticed later.
void tune_tcp(int socket, std::chrono::milliseconds timeout) {
  if (!set_socket_option(socket, IPPROTO_TCP, TCP_NODELAY, 1)) return;
  const int ms = static_cast<int>(std::max<std::int64_t>(1, timeout.count()));
  // The link may be idle for a third of the timeout, in seconds. Two probes follow.
  const int third = std::max(1, ms / 3000);
  set_socket_option(socket, IPPROTO_TCP, TCP_USER_TIMEOUT, ms);
  set_socket_option(socket, SOL_SOCKET, SO_KEEPALIVE, 1);
  set_socket_option(socket, IPPROTO_TCP, TCP_KEEPIDLE, third);
  set_socket_option(socket, IPPROTO_TCP, TCP_KEEPINTVL, third);
  set_socket_option(socket, IPPROTO_TCP, TCP_KEEPCNT, 2);
  // Otherwise the kernel holds megabytes for each slow link, and a small message waits behind them.
  set_socket_option(socket, IPPROTO_TCP, TCP_NOTSENT_LOWAT, 256 << 10);
}

void set_low_water(int socket, std::size_t bytes) {
  set_socket_option(socket, SOL_SOCKET, SO_RCVLOWAT, static_cast<int>(bytes));
}

void end_writing(int socket) { shutdown(socket, SHUT_WR); }

void end_connection(int socket) { shutdown(socket, SHUT_RDWR); }

bool await_socket(int socket, Ready ready, int interrupt, std::chrono::milliseconds timeout) {
  const short events = ready == Ready::ToRead ? POLLIN : POLLOUT;
  std::array<pollfd, 2> files{{{socket, events, 0}, {interrupt, POLLIN, 0}}};
  poll(files.data(), files.size(), static_cast<int>(timeout.count()));
  return files[1].revents == 0;
}

Transferred receive_some(int socket, std::span<std::byte> space) {
  return transferred(recv(socket, space.data(), space.size(), MSG_DONTWAIT));
}

Transferred send_some(int socket, std::span<const std::byte> bytes) {
  return transferred(send(socket, bytes.data(), bytes.size(), MSG_DONTWAIT | MSG_NOSIGNAL));
}

Transferred receive_with_file(int socket, std::span<std::byte> space) {
  iovec part{space.data(), space.size()};
  Envelope envelope({&part, 1});
  Transferred got = transferred(recvmsg(socket, &envelope.header, MSG_DONTWAIT | MSG_CMSG_CLOEXEC));
  if (got.bytes == 0) return got;
  const cmsghdr* const control = CMSG_FIRSTHDR(&envelope.header);
  if (control != nullptr && control->cmsg_type == SCM_RIGHTS) {
    std::memcpy(&got.file.emplace(), CMSG_DATA(control), sizeof(int));
  } else if ((envelope.header.msg_flags & MSG_CTRUNC) != 0) {
    got.file = -1;
  }
  return got;
}

Transferred send_with_file(int socket, std::span<const std::span<const std::byte>> parts,
                           int file) {
  std::vector<iovec> vectors;
  for (const auto part : parts)
    vectors.push_back({const_cast<std::byte*>(part.data()), part.size()});
  Envelope envelope(vectors);
  cmsghdr* const control = CMSG_FIRSTHDR(&envelope.header);
  control->cmsg_len = CMSG_LEN(sizeof(int));
  control->cmsg_level = SOL_SOCKET;
  control->cmsg_type = SCM_RIGHTS;
  std::memcpy(CMSG_DATA(control), &file, sizeof file);
  return transferred(sendmsg(socket, &envelope.header, MSG_DONTWAIT | MSG_NOSIGNAL));
}

std::optional<std::size_t> unread_by_peer(int socket) {
  int unread = 0;
  if (ioctl(socket, TIOCOUTQ, &unread) != 0) return std::nullopt;
  return static_cast<std::size_t>(unread);
}

bool is_read_by_peer(int socket) { return send(socket, "", 0, MSG_DONTWAIT | MSG_NOSIGNAL) == 0; }

int open_peer_process(int socket) {
  constexpr long kPidfdOpen = 434;  // On x86-64 and aarch64. The headers of glibc 2.28 lack it.
  ucred peer{};
  socklen_t size = sizeof peer;
  if (getsockopt(socket, SOL_SOCKET, SO_PEERCRED, &peer, &size) != 0) return -1;
  return static_cast<int>(syscall(kPidfdOpen, peer.pid, 0));
}

}  // namespace paceline::os
