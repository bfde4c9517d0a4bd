// The clients of a gateway. Each call has an event loop of its own.
#include <memory>
#include <optional>
#include <utility>

#include <boost/asio/io_context.hpp>

#include "paceline/base/text.h"
#include "paceline/net/gateway.h"
#include "paceline/net/tls_socket.h"

namespace paceline::net {
namespace {

struct Call {
  std::string address;
  Proof wanted;
  std::optional<std::string> question;  // Null for a probe.
};

Async<Result<std::string>> converse(TlsSocketPtr socket, const Call& call) {
  const Status connected = co_await socket->connect(call.address, call.wanted);
  if (!connected) co_return fail(connected.error());
  if (!call.question) co_return std::string();
  // If this fails, the gateway may still have said why.
  co_await socket->write_packet(PacketKind::Request, *call.question);
  const PacketReader reader(PacketKind::Answer, PacketKind::Refusal, PacketKind::Later);
  auto reply = co_await socket->read_packet(reader);
  if (reply && reply->kind == PacketKind::Answer) co_return std::move(reply->body);
  co_return fail(error_of_reply(call.address, reply));
}

Result<std::string> run_call(const Call& call, const Identity* identity, Duration timeout,
                             const std::stop_token& stop) {
  const auto setup = make_tls_setup(identity);
  if (!setup) return fail(setup.error());
  Result<std::string> result =
      fail(Code::Cancelled, cat("the request to ", call.address, " was cancelled"));
  asio::io_context io;
  const auto socket =
      std::make_shared<TlsSocket>(io.get_executor(), *setup, GatewayOptions().link_timeout);
  socket->deadline().set(timeout);
  asio::co_spawn(io, converse(socket, call),
                 [&](const std::exception_ptr& thrown, Result<std::string> outcome) {
                   if (!thrown) result = std::move(outcome);
                   io.stop();
                 });
  const std::stop_callback cancel(stop, [&] { io.stop(); });
  io.run();
  return result;
}

}  // namespace

Result<std::string> request(const std::string& address, const Credentials& credentials,
                            const std::string& question, Duration timeout,
                            const std::stop_token& stop) {
  if (question.size() > max_body_bytes(PacketKind::Request)) {
    return fail(Code::InvalidArgument,
                cat("a request of ", question.size(), " bytes is too large"));
  }
  if (credentials.identity) {
    const Call call{address, {.key = credentials.peer_key, .token = {}}, question};
    return run_call(call, &*credentials.identity, timeout, stop);
  }
  if (!credentials.peer_key.empty()) {
    return fail(Code::InvalidArgument, "a gateway proves its key only to a client with a key");
  }
  return run_call({address, {.key = {}, .token = credentials.token}, question}, nullptr, timeout,
                  stop);
}

Status probe(const std::string& address, const std::string& key, Duration timeout) {
  if (key.empty()) return fail(Code::InvalidArgument, "a probe needs a key");
  const auto result =
      run_call({address, {.key = key, .token = {}}, std::nullopt}, nullptr, timeout, {});
  if (!result) return fail(result.error());
  return {};
}

}  // namespace paceline::net
