// The clients of a gateway. Each call has an event loop of its own.
#include <algorithm>
#include <memory>
#include <optional>
#include <utility>
#include <vector>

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

struct Reading {
  Steady::time_point at;
  std::size_t bytes = 0;  // Total of the answer so far.
};

// On a narrow link, each packet may follow a long gap. So there the gaps must count.
double rate_of_second_half(const std::vector<Reading>& readings, Duration pause) {
  constexpr double kMostBytes = 0.8;
  struct Sum {
    double bytes = 0;
    Duration time{};
  } all, bursts;
  for (std::size_t i = 1; i < readings.size(); ++i) {
    if (readings[i - 1].bytes < PacketReader::kStepBytes) continue;
    if (readings[i].bytes <= readings.back().bytes / 2) continue;
    const auto bytes = static_cast<double>(readings[i].bytes - readings[i - 1].bytes);
    const Duration gap = readings[i].at - readings[i - 1].at;
    all = {all.bytes + bytes, all.time + gap};
    if (gap < pause) bursts = {bursts.bytes + bytes, bursts.time + gap};
  }
  const Sum& counted = bursts.bytes >= kMostBytes * all.bytes ? bursts : all;
  return counted.bytes / std::max(to_seconds(counted.time), 1e-4);
}

Async<Result<AnswerTiming>> time_answer(TlsSocketPtr socket, const Call& call,
                                        TimingLimits limits) {
  constexpr std::size_t kMinBytes = 3 * PacketReader::kStepBytes;
  const Status connected = co_await socket->connect(call.address, call.wanted);
  if (!connected) co_return fail(connected.error());
  const Steady::time_point asked = Steady::now();
  co_await socket->write_packet(PacketKind::Request, *call.question);
  PacketReader reader(PacketKind::Answer);
  std::vector<Reading> readings;
  for (std::size_t bytes = 0;
       bytes < kMinBytes || Steady::now() - readings.front().at < limits.enough;) {
    std::size_t n = 0;
    const ErrorCode error = co_await socket->read_some(reader.space(), n);
    const auto packet = reader.commit(n);
    if (error || !packet) co_return fail(Code::Unavailable, cat(call.address, " did not answer"));
    readings.push_back({Steady::now(), bytes += n});
    if (*packet) break;
  }
  co_return AnswerTiming{readings.front().at - asked, rate_of_second_half(readings, limits.pause)};
}

// `talk` gets the socket, and returns a coroutine with a Result<T>.
template <typename T>
Result<T> run_call(const Call& call, const Identity* identity, Duration timeout,
                   const std::stop_token& stop, const auto& talk) {
  const auto setup = make_tls_setup(identity);
  if (!setup) return fail(setup.error());
  Result<T> result = fail(Code::Cancelled, cat("the request to ", call.address, " was cancelled"));
  asio::io_context io;
  const auto socket =
      std::make_shared<TlsSocket>(io.get_executor(), *setup, GatewayOptions().link_timeout);
  socket->deadline().set(timeout);
  asio::co_spawn(io, talk(socket, call), [&](const std::exception_ptr& thrown, Result<T> outcome) {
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
    return invalid(cat("a request of ", question.size(), " bytes is too large"));
  }
  const Identity* const identity = credentials.identity ? &*credentials.identity : nullptr;
  if (identity == nullptr && !credentials.peer_key.empty()) {
    return invalid("a gateway proves its key only to a client with a key");
  }
  const Proof wanted{.key = credentials.peer_key, .token = identity ? "" : credentials.token};
  return run_call<std::string>({address, wanted, question}, identity, timeout, stop, converse);
}

Result<AnswerTiming> time_request(const JoinToken& run, const std::string& question,
                                  TimingLimits limits, Duration timeout) {
  const Call call{run.address, {.key = {}, .token = run.token}, question};
  return run_call<AnswerTiming>(call, nullptr, timeout, {}, [&](TlsSocketPtr socket, const Call&) {
    return time_answer(std::move(socket), call, limits);
  });
}

Status probe(const std::string& address, const std::string& key, Duration timeout) {
  if (key.empty()) return invalid("a probe needs a key");
  const auto result = run_call<std::string>({address, {.key = key, .token = {}}, std::nullopt},
                                            nullptr, timeout, {}, converse);
  if (!result) return fail(result.error());
  return {};
}

}  // namespace paceline::net
