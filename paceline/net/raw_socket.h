#pragma once

#include <cstddef>
#include <cstring>
#include <string>
#include <string_view>

#include <arpa/inet.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include "paceline/net/address.h"
#include "paceline/os/fd.h"

// Tests use this blocking socket as an unauthenticated peer, and benchmarks use it as a baseline.
namespace paceline::net::testing {

inline void allow_many_sockets() {
  rlimit files{};
  getrlimit(RLIMIT_NOFILE, &files);
  files.rlim_cur = files.rlim_max;
  setrlimit(RLIMIT_NOFILE, &files);
}

class RawSocket {
 public:
  explicit RawSocket(int file) : file_(file) {}

  // Connects to an address that listen() returned. With TCP, this side has the address `from`.
  static RawSocket connected(const std::string& text, const char* from = "0.0.0.0") {
    const Address address = parse_address(text).value();
    RawSocket socket(::socket(address.kind == Address::Kind::Tcp ? AF_INET : AF_UNIX,
                              SOCK_STREAM | SOCK_CLOEXEC, 0));
    int failed = 0;
    if (address.kind == Address::Kind::Tcp) {
      sockaddr_in there{};
      there.sin_family = AF_INET;
      inet_pton(AF_INET, from, &there.sin_addr);
      failed = ::bind(socket.file_.get(), reinterpret_cast<sockaddr*>(&there), sizeof there);
      there.sin_port = htons(address.port);
      inet_pton(AF_INET, address.host.c_str(), &there.sin_addr);
      const int on = 1;
      setsockopt(socket.file_.get(), IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
      failed |= ::connect(socket.file_.get(), reinterpret_cast<sockaddr*>(&there), sizeof there);
    } else {
      sockaddr_un there{};
      there.sun_family = AF_UNIX;
      std::memcpy(there.sun_path, address.name.data(), address.name.size());
      failed = ::connect(socket.file_.get(), reinterpret_cast<sockaddr*>(&there), sizeof there);
    }
    if (failed != 0) socket.close();
    return socket;
  }

  bool good() const { return file_.is_open(); }
  void close() { file_.reset(); }

  // Returns false once the peer is gone.
  bool write(std::string_view bytes) {
    while (!bytes.empty()) {
      const ssize_t n = ::send(file_.get(), bytes.data(), bytes.size(), MSG_NOSIGNAL);
      if (n <= 0) return false;
      bytes.remove_prefix(static_cast<std::size_t>(n));
    }
    return true;
  }
  // Reads exactly `size` bytes, or fewer at the end of the stream.
  std::string read(std::size_t size) {
    std::string bytes(size, '\0');
    std::size_t done = 0;
    while (done < size) {
      const ssize_t n = ::recv(file_.get(), bytes.data() + done, size - done, 0);
      if (n <= 0) break;
      done += static_cast<std::size_t>(n);
    }
    bytes.resize(done);
    return bytes;
  }
  bool has_ended() const {
    char byte = 0;
    return ::recv(file_.get(), &byte, 1, MSG_PEEK | MSG_DONTWAIT) == 0;
  }
  // Returns everything that arrives until the end of the stream.
  std::string rest() {
    std::string all;
    for (std::string part = read(1); !part.empty(); part = read(1)) all += part;
    return all;
  }

 private:
  os::Fd file_;
};

}  // namespace paceline::net::testing
