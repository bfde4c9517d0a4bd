#include "paceline/net/duplex_tls.h"

#include <algorithm>

#include "paceline/net/stream.h"
#include "paceline/os/socket.h"

namespace paceline::net {
namespace {

bool is_fatal(const ErrorCode& error) { return error && error != asio::error::would_block; }

}  // namespace

DuplexTls::DuplexTls(int socket, const TlsSetup& setup, Side side, std::string_view secret)
    : socket_(socket),
      directions_{Direction(setup, secret.substr(0, secret.size() / 2)),
                  Direction(setup, secret.substr(secret.size() / 2))},
      in_(directions_[side == Side::Server ? 0 : 1]),
      out_(directions_[side == Side::Server ? 1 : 0]) {
  for (Direction& direction : directions_) {
    direction.session.begin(side == Side::Client, direction.key);
  }
}

ErrorCode DuplexTls::shake_hands() {
  while (!in_.is_established || !out_.is_established) {
    if (const ErrorCode error = take_turn(directions_[turn_])) return error;
    turn_ = 1 - turn_;
  }
  return {};
}

// A turn ends with a flight, or with the handshake. The bytes after it belong to the other session.
ErrorCode DuplexTls::take_turn(Direction& direction) {
  TlsSession& session = direction.session;
  while (!direction.is_established) {
    const ErrorCode state = session.shake_hands();
    if (is_fatal(state)) return state;
    // A client would also accept a certificate, which proves nothing here.
    if (!state && session.proof().token != direction.key) return asio::error::access_denied;
    direction.is_established = !state;
    if (!session.outgoing().empty()) {
      const ErrorCode error = flush(session);  // A new socket has room for all flights.
      return error == asio::error::would_block ? asio::error::no_buffer_space : error;
    }
    if (direction.is_established) break;
    if (const ErrorCode error = receive(session, session.wanted_space())) return error;
  }
  return {};
}

ErrorCode DuplexTls::receive(TlsSession& session, std::span<char> space) const {
  const os::Transferred got = os::receive_some(socket_, std::as_writable_bytes(space));
  session.received(got.bytes);
  return error_of_transfer(got);
}

ErrorCode DuplexTls::flush(TlsSession& session) const {
  for (auto bytes = session.outgoing(); !bytes.empty(); bytes = session.outgoing()) {
    const os::Transferred sent = os::send_some(socket_, std::as_bytes(bytes));
    if (sent.error) return error_of_transfer(sent);
    session.sent(sent.bytes);
    if (sent.bytes < bytes.size()) return asio::error::would_block;
  }
  return {};
}

DuplexTls::Moved DuplexTls::read(std::span<std::byte> space) {
  if (in_.error) return {in_.error};
  const std::span plain(reinterpret_cast<char*>(space.data()), space.size());
  Moved moved;
  moved.error = in_.session.decrypt(plain, moved.bytes);
  if (moved.error == asio::error::would_block) {
    moved.error = receive(in_.session, in_.session.incoming_space());
    if (!moved.error) moved.error = in_.session.decrypt(plain, moved.bytes);
  }
  if (is_fatal(moved.error)) in_.error = moved.error;
  return moved;
}

ErrorCode DuplexTls::encrypt(std::span<const asio::const_buffer> buffers, std::size_t skip) {
  for (const asio::const_buffer& buffer : buffers) {
    const asio::const_buffer rest = buffer + skip;
    skip -= buffer.size() - rest.size();
    const std::size_t size = std::min(rest.size(), TlsSession::kMaxPlainBytes - uncounted_);
    if (size == 0) continue;
    const std::span plain(static_cast<const char*>(rest.data()), size);
    if (const ErrorCode error = out_.session.encrypt(plain)) return error;
    uncounted_ += size;
  }
  return {};
}

DuplexTls::Moved DuplexTls::write(std::span<const asio::const_buffer> buffers, std::size_t skip) {
  if (!out_.error && uncounted_ == 0) out_.error = encrypt(buffers, skip);
  if (out_.error) return {out_.error};
  const ErrorCode error = flush(out_.session);
  if (is_fatal(error)) out_.error = error;
  // Records are larger than their content, so this errs on the side of too few bytes.
  const std::size_t bytes = uncounted_ - std::min(uncounted_, out_.session.outgoing().size());
  uncounted_ -= bytes;
  return {bytes > 0 ? ErrorCode() : error, bytes};
}

}  // namespace paceline::net
