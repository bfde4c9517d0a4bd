#pragma once

#include <algorithm>
#include <array>
#include <cstddef>
#include <span>
#include <string>
#include <string_view>

#include <boost/asio/io_context.hpp>
#include <boost/asio/local/connect_pair.hpp>
#include <boost/asio/local/stream_protocol.hpp>

#include "paceline/base/check.h"
#include "paceline/net/duplex_tls.h"
#include "paceline/net/handover.h"
#include "paceline/os/socket.h"

namespace paceline::net::fuzzing {

// A change to the bytes of one direction.
struct Tampering {
  std::size_t offset = 0;
  std::size_t dropped = 0;
  std::string_view inserted = {};
};

// One end of a link. It writes `text`, and reads what the other end writes.
class LinkEnd {
 public:
  LinkEnd(asio::io_context& io, const TlsSetup& setup, DuplexTls::Side side,
          std::string_view secret, std::string_view text)
      : near_(io), far_(io), tls_(connect(), setup, side, secret), unsent_(text) {}

  // Returns false if nothing has moved.
  bool work() {
    if (!error) error = tls_.shake_hands();
    if (error) {
      if (error == asio::error::would_block) error = {};
      return false;
    }
    const std::array buffers{asio::const_buffer(unsent_.data(), unsent_.size())};
    const std::size_t written = tls_.write(buffers, 0).bytes;
    unsent_.remove_prefix(written);
    std::array<char, 5000> space{};
    const std::size_t read = tls_.read(std::as_writable_bytes(std::span(space))).bytes;
    received.append(space.data(), read);
    return written + read > 0;
  }

  // Passes at most `max_bytes` of this end's records on. Returns false if there are none.
  bool forward(LinkEnd& to, std::size_t max_bytes, const Tampering& tampering) {
    std::string piece(max_bytes, '\0');
    piece.resize(
        os::receive_some(far_.native_handle(), std::as_writable_bytes(std::span(piece))).bytes);
    for (const char byte : piece) {
      if (position_ == tampering.offset) on_wire_ += tampering.inserted;
      const bool is_dropped =
          position_ >= tampering.offset && position_ < tampering.offset + tampering.dropped;
      if (!is_dropped) on_wire_ += byte;
      ++position_;
    }
    const std::size_t sent =
        os::send_some(to.far_.native_handle(), std::as_bytes(std::span(on_wire_))).bytes;
    on_wire_.erase(0, sent);
    return !piece.empty() || sent > 0;
  }

  ErrorCode error;  // Of the handshake.
  std::string received;

 private:
  int connect() {
    asio::local::connect_pair(near_, far_);
    return near_.native_handle();
  }

  asio::local::stream_protocol::socket near_;
  asio::local::stream_protocol::socket far_;
  DuplexTls tls_;
  std::string_view unsent_;
  std::string on_wire_;
  std::size_t position_ = 0;
};

// Runs both ends until nothing moves. Only the bytes from `first` to `second` are tampered with.
inline void converse(LinkEnd& first, LinkEnd& second, std::size_t max_bytes,
                     const Tampering& tampering = {}) {
  for (bool moves = true; moves;) {
    moves = first.work();
    moves |= second.work();
    moves |= first.forward(second, max_bytes, tampering);
    moves |= second.forward(first, max_bytes, {});
  }
}

// The first five bytes choose the side whose records change, the size of the pieces, an offset, and
// the number of bytes to drop there. The other bytes take their place.
inline void fuzz_link(std::string_view input) {
  const auto handover = decode_handover(input);
  PACELINE_CHECK(!handover || encode_handover(*handover) == input, "a handover is what was sent");
  if (input.size() < 5) return;
  const auto number = [&](std::size_t at) -> std::size_t {
    return static_cast<unsigned char>(input[at]);
  };
  const Tampering tampering{number(2) + 256 * (number(3) % 16), number(4), input.substr(5)};
  const std::string secret = std::string(32, 'a') + std::string(32, 'b');
  const std::string up(2000, 'u');
  const std::string down(2000, 'd');
  const TlsSetup setup = make_tls_setup(nullptr).value();
  asio::io_context io;
  LinkEnd client(io, setup, DuplexTls::Side::Client, secret, up);
  LinkEnd server(io, setup, DuplexTls::Side::Server, secret, down);
  const bool changes_client = number(0) % 2 == 0;
  converse(changes_client ? client : server, changes_client ? server : client,
           1 + number(1) * number(1), tampering);
  PACELINE_CHECK(up.starts_with(server.received) && down.starts_with(client.received),
                 "an end reads only what the other one wrote");
  const bool is_intact = tampering.dropped == 0 && tampering.inserted.empty();
  PACELINE_CHECK(!is_intact || (server.received == up && client.received == down),
                 "pieces do not matter");
}

}  // namespace paceline::net::fuzzing
