#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <string_view>

#include <boost/asio/buffer.hpp>

#include "paceline/net/asio.h"
#include "paceline/net/tls_session.h"

namespace paceline::net {

// OpenSSL lets only one thread use a session at a time. So a link has one TLS session for each
// direction, and one thread may read while another one writes. Both sessions use the same socket.
// Their handshakes take turns, one flight at a time, so together they need one round trip:
//
//   client -> server   ClientHello 1, ClientHello 2
//   server -> client   ServerHello to Finished 1, ServerHello to Finished 2
//   client -> server   Finished 1, Finished 2
//
// From then on, the client writes only records of session 1, and the server only of session 2.
// No call blocks. The error would_block means that the socket is not ready. Other errors stay.
class DuplexTls {
 public:
  enum class Side : std::uint8_t { Client, Server };
  struct Moved {
    ErrorCode error = {};  // Set only if no byte has moved.
    std::size_t bytes = 0;
  };

  // The socket outlives this object. Each half of the secret is one session's pre-shared key.
  DuplexTls(int socket, const TlsSetup& setup, Side side, std::string_view secret);

  // Fails unless the peer proves the secret in both sessions.
  ErrorCode shake_hands();

  // Each call moves at most TlsSession::kMaxPlainBytes through the socket.
  Moved read(std::span<std::byte> space);
  // Writes the bytes after the first `skip`. It counts a byte only once the kernel has it, so the
  // next call must begin with the first byte that this one has not counted.
  Moved write(std::span<const asio::const_buffer> buffers, std::size_t skip);

 private:
  struct Direction {
    Direction(const TlsSetup& setup, std::string_view half) : key(half), session(setup) {}
    std::string key;
    TlsSession session;
    bool is_established = false;
    ErrorCode error;
  };

  ErrorCode take_turn(Direction& direction);
  ErrorCode receive(TlsSession& session, std::span<char> space) const;
  ErrorCode flush(TlsSession& session) const;
  ErrorCode encrypt(std::span<const asio::const_buffer> buffers, std::size_t skip);

  int socket_;
  std::array<Direction, 2> directions_;
  Direction& in_;
  Direction& out_;
  std::size_t turn_ = 0;       // Index of the direction whose handshake goes on.
  std::size_t uncounted_ = 0;  // Bytes that write() has encrypted, but not counted.
};

}  // namespace paceline::net
