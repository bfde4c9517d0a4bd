#pragma once

#include <memory>
#include <span>
#include <string>

#include "paceline/base/result.h"
#include "paceline/net/async.h"
#include "paceline/net/dialer.h"
#include "paceline/net/packet.h"
#include "paceline/net/stream.h"
#include "paceline/net/tls_session.h"
#include "paceline/os/fd.h"

namespace paceline::net {

// A TCP connection with TLS. One coroutine may read while another one writes. Each keeps the socket
// alive meanwhile.
class TlsSocket {
 public:
  // The connection breaks if the other machine is silent for `link_timeout`.
  TlsSocket(const Executor& executor, const TlsSetup& setup, Duration link_timeout);

  // Dials the address, and fails unless the gateway there proves what `wanted` holds.
  Async<Status> connect(std::string address, Proof wanted);
  // Succeeds for any client that speaks TLS and has no wrong token. The caller checks proof().
  Async<ErrorCode> accept(Socket socket, const std::string& token);
  Proof proof() const { return session_.proof(); }

  Async<ErrorCode> read_some(std::span<char> space, std::size_t& n);
  Async<ErrorCode> write(std::span<const char> bytes);
  Async<Result<Packet>> read_packet(PacketReader reader);
  Async<ErrorCode> write_packet(PacketKind kind, std::string body);

  // Later reads take no byte beyond their last record, so release() can follow them.
  void stop_reading_ahead() { reads_ahead_ = false; }
  std::string export_secret(std::size_t size) const { return session_.export_secret(size); }
  // Ends the session, and returns the open TCP socket. No operation may be pending.
  os::Fd release();

  // The peer sees the end of the stream once it has read what was written.
  void end_writing();
  // Drops all bytes until the peer closes. Closing with unread bytes would reset the connection,
  // and the peer could lose our last ones.
  Async<> drain();
  // Ends all pending operations with an error.
  void close();
  bool is_closed() const { return is_closed_; }
  // Calls close() after that time, unless the deadline is moved or cleared before.
  Deadline& deadline() { return deadline_; }
  Executor executor() { return socket_.get_executor(); }

 private:
  void adopt(Socket socket);
  Async<ErrorCode> shake_hands();
  Async<ErrorCode> receive();
  Async<ErrorCode> flush();

  Socket socket_;
  TlsSession session_;
  Duration link_timeout_;
  Deadline deadline_;
  std::shared_ptr<TcpDialer> dialer_;
  bool reads_ahead_ = true;
  bool is_closed_ = false;
};

using TlsSocketPtr = std::shared_ptr<TlsSocket>;

// Says why a gateway has not given the expected packet. `reply` is an error, a Refusal or a Later.
Error error_of_reply(const std::string& address, const Result<Packet>& reply);

}  // namespace paceline::net
