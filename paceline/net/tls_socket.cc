#include "paceline/net/tls_socket.h"

#include <algorithm>
#include <array>
#include <utility>

#include "paceline/base/printable.h"
#include "paceline/base/text.h"
#include "paceline/os/socket.h"

namespace paceline::net {
namespace {

// Only a deadline closes a socket whose error somebody reads.
Error tls_error(const ErrorCode& error) {
  const bool is_late =
      error == asio::error::operation_aborted || error == asio::error::bad_descriptor;
  return {Code::Unavailable, is_late ? "it does not answer" : stream_error(error).what};
}

Error no_answer(const std::string& address, const Error& why) {
  return {Code::Unavailable, cat(address, " was reached, but did not answer: ", why.what),
          why.fix.empty() ? "is that Paceline's port?" : why.fix};
}

}  // namespace

Error error_of_reply(const std::string& address, const Result<Packet>& reply) {
  if (!reply) return no_answer(address, reply.error());
  return {reply->kind == PacketKind::Refusal ? Code::Refused : Code::Unavailable,
          cat(address, " ", printable(reply->body))};
}

TlsSocket::TlsSocket(const Executor& executor, const TlsSetup& setup, Duration link_timeout)
    : socket_(executor),
      session_(setup),
      link_timeout_(link_timeout),
      deadline_(executor, [this] { close(); }) {}

void TlsSocket::adopt(Socket socket) {
  if (is_closed_) return;
  socket_ = std::move(socket);
  os::tune_tcp(socket_.native_handle(),
               std::chrono::ceil<std::chrono::milliseconds>(link_timeout_));
}

Async<Status> TlsSocket::connect(std::string address, Proof wanted) {
  const auto to = parse_tcp_address(address);
  if (!to) co_return fail(to.error());
  dialer_ = std::make_shared<TcpDialer>(executor());
  if (is_closed_) dialer_->cancel();
  auto reached = co_await dialer_->dial(*to);
  dialer_ = nullptr;
  if (!reached) co_return fail(reached.error());
  adopt(std::move(*reached));
  session_.begin(/*as_client=*/true, wanted.token);
  const ErrorCode error = co_await shake_hands();
  if (!wanted.token.empty() && TlsSession::is_wrong_token(error)) {
    co_return fail(Code::Refused, cat("the process at ", address, " does not know this token"),
                   "copy the whole line from the machine on which the run was started");
  }
  // A forwarder accepts connections and closes them again while nothing listens behind it.
  if (error) co_return fail(no_answer(address, tls_error(error)));
  const Proof proven = proof();
  if (proven.token != wanted.token) {
    co_return fail(Code::Unavailable, cat("the process at ", address, " is in no run yet"),
                   "is that Paceline's port?");
  }
  if (!wanted.key.empty() && proven.key != wanted.key) {
    co_return fail(Code::Refused, cat("another machine or run answers at ", address),
                   "check the address");
  }
  co_return Status();
}

Async<ErrorCode> TlsSocket::accept(Socket socket, const std::string& token) {
  adopt(std::move(socket));
  session_.begin(/*as_client=*/false, token);
  co_return co_await shake_hands();
}

// If the handshake fails, the peer still gets the alert that says why.
Async<ErrorCode> TlsSocket::shake_hands() {
  for (;;) {
    const ErrorCode state = session_.shake_hands();
    ErrorCode error = co_await flush();
    if (state && state != asio::error::would_block) co_return state;
    if (error || !state) co_return error;
    error = co_await receive();
    if (error) co_return error;
  }
}

// OpenSSL has taken all earlier bytes, so the whole buffer is free.
Async<ErrorCode> TlsSocket::receive() {
  const std::span<char> space = reads_ahead_ ? session_.incoming_space() : session_.wanted_space();
  ErrorCode error;
  const std::size_t n =
      co_await socket_.async_read_some(asio::buffer(space.data(), space.size()), into(error));
  session_.received(n);
  co_return error;
}

Async<ErrorCode> TlsSocket::flush() {
  ErrorCode error;
  for (auto bytes = session_.outgoing(); !error && !bytes.empty(); bytes = session_.outgoing()) {
    const std::size_t n =
        co_await socket_.async_write_some(asio::buffer(bytes.data(), bytes.size()), into(error));
    session_.sent(n);
  }
  co_return error;
}

Async<ErrorCode> TlsSocket::read_some(std::span<char> space, std::size_t& n) {
  n = 0;
  while (!is_closed_) {
    ErrorCode error = session_.decrypt(space, n);
    if (error != asio::error::would_block) co_return error;
    error = co_await receive();
    if (error) co_return error;
  }
  co_return make_error_code(asio::error::operation_aborted);
}

Async<ErrorCode> TlsSocket::write(std::span<const char> bytes) {
  ErrorCode error;
  while (!error && !bytes.empty()) {
    const std::size_t n = std::min(bytes.size(), TlsSession::kMaxPlainBytes);
    error = session_.encrypt(bytes.first(n));
    if (!error) error = co_await flush();
    bytes = bytes.subspan(n);
  }
  co_return error;
}

Async<Result<Packet>> TlsSocket::read_packet(PacketReader reader) {
  for (;;) {
    std::size_t n = 0;
    const ErrorCode error = co_await read_some(reader.space(), n);
    if (error) co_return fail(tls_error(error));
    auto packet = reader.commit(n);
    if (!packet) co_return fail(packet.error());
    if (*packet) co_return std::move(**packet);
  }
}

Async<ErrorCode> TlsSocket::write_packet(PacketKind kind, std::string body) {
  body = encode_packet(kind, body);
  co_return co_await write(body);
}

os::Fd TlsSocket::release() {
  is_closed_ = true;
  deadline_.clear();
  ErrorCode is_gone;
  return os::Fd(socket_.release(is_gone));
}

void TlsSocket::end_writing() {
  ErrorCode ignored;
  socket_.shutdown(Socket::shutdown_send, ignored);
}

Async<> TlsSocket::drain() {
  std::array<char, 4096> dropped{};
  ErrorCode error;
  while (!error) co_await socket_.async_read_some(asio::buffer(dropped), into(error));
}

void TlsSocket::close() {
  is_closed_ = true;
  if (dialer_) dialer_->cancel();
  ErrorCode ignored;
  socket_.close(ignored);
}

}  // namespace paceline::net
