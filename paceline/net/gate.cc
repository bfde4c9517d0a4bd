#include "paceline/net/gate.h"

#include <algorithm>
#include <array>
#include <chrono>
#include <deque>
#include <future>
#include <thread>
#include <utility>
#include <vector>

#include <asio/awaitable.hpp>
#include <asio/co_spawn.hpp>
#include <asio/connect.hpp>
#include <asio/detached.hpp>
#include <asio/io_context.hpp>
#include <asio/ip/tcp.hpp>
#include <asio/local/stream_protocol.hpp>
#include <asio/post.hpp>
#include <asio/read.hpp>
#include <asio/read_until.hpp>
#include <asio/redirect_error.hpp>
#include <asio/ssl/stream.hpp>
#include <asio/steady_timer.hpp>
#include <asio/use_awaitable.hpp>
#include <asio/write.hpp>

#include "paceline/base/json.h"
#include "paceline/base/text.h"
#include "paceline/net/address.h"
#include "paceline/net/stream.h"
#include "paceline/net/tls.h"
#include "paceline/net/tls_context.h"
#include "paceline/protocol/handshake.h"

namespace paceline::net {
namespace {

using namespace std::chrono_literals;
using Steady = std::chrono::steady_clock;
using TlsSocket = asio::ssl::stream<Socket>;

constexpr auto kFirstWord = 5s;  // from the first byte to a question or a hello
constexpr auto kLastWord = 5s;   // after one side has said its last
constexpr auto kGone = 15s;      // a host that does not answer for so long
constexpr auto kFarewell = 2s;
constexpr std::size_t kMaxGuests = 64;  // that have not said their first word
constexpr std::size_t kMaxLine = 1U << 20U;
constexpr std::size_t kRelayed = 256U << 10U;  // bytes at once

auto into(std::error_code& error) { return asio::redirect_error(asio::use_awaitable, error); }

// A connection from outside, and the one that it is led to.
class Guest {
 public:
  Guest(Socket socket, std::shared_ptr<TlsContext> tls)
      : tls_(std::move(tls)),
        outside(std::move(socket), tls_->context),
        inside(outside.get_executor()),
        timer_(outside.get_executor()) {}

 private:
  std::shared_ptr<TlsContext> tls_;

 public:
  TlsSocket outside;
  Socket inside;

  void close() {
    std::error_code ignored;
    outside.next_layer().close(ignored);
    inside.close(ignored);
  }

  // Closes `guest` if nothing moves the deadline before.
  static void set_deadline(const std::shared_ptr<Guest>& guest, Steady::duration after) {
    guest->timer_.expires_after(after);
    guest->timer_.async_wait([weak = std::weak_ptr(guest)](const std::error_code& cancelled) {
      const auto here = weak.lock();
      if (!cancelled && here && here->timer_.expiry() <= Steady::now()) here->close();
    });
  }
  void cancel_deadline() { timer_.expires_at(Steady::time_point::max()); }

 private:
  asio::steady_timer timer_;
};

Socket& lowest(TlsSocket& stream) { return stream.next_layer(); }
Socket& lowest(Socket& socket) { return socket; }

// Copies bytes until one side closes. The other direction stays open: it may bring the reason of
// the close. Returns true if `from` has closed.
template <typename From, typename To>
asio::awaitable<bool> relay(std::shared_ptr<Guest> guest, From& from, To& to) {
  std::vector<std::byte> bytes(kRelayed);
  std::error_code error;
  while (!error) {
    std::error_code over;
    const std::size_t n = co_await from.async_read_some(asio::buffer(bytes), into(over));
    if (n > 0) co_await asio::async_write(to, asio::buffer(bytes, n), into(error));
    if (over) break;
  }
  std::error_code ignored;
  lowest(to).shutdown(Socket::shutdown_send, ignored);
  Guest::set_deadline(guest, kLastWord);
  co_return !error;
}

}  // namespace

std::string to_string(const GateKey& key) { return cat(key.address, "/", key.token); }

Result<GateKey> parse_gate_key(std::string_view text) {
  const std::size_t slash = text.find('/');
  const auto address = parse_address(text.substr(0, slash));
  const bool is_whole = slash != text.npos && slash + 1 < text.size();
  if (!is_whole || !address || address->kind != Address::Kind::Tcp) {
    // Says nothing of the text itself: it may be a token with a slip.
    return fail(Code::InvalidArgument, "this is no ADDRESS:PORT/TOKEN",
                "copy it from the machine on which the run was started");
  }
  return GateKey{std::string(text.substr(0, slash)), std::string(text.substr(slash + 1))};
}

// ---- the gate ----

class Gate::Impl {
 public:
  explicit Impl(GateOptions options)
      : options_(std::move(options)), tls_(make_tls(options_.key.token)), acceptor_(io_) {}
  // Workers on other machines must still hear that the run is over.
  ~Impl() {
    if (!thread_.joinable()) return;
    asio::post(io_, [this] { acceptor_.close(); });
    if (over_.get_future().wait_for(kFarewell) != std::future_status::ready) io_.stop();
    thread_.join();
  }
  Impl(const Impl&) = delete;
  Impl& operator=(const Impl&) = delete;

  Status open();
  const std::string& address() const { return address_; }

 private:
  asio::awaitable<void> accept();
  asio::awaitable<void> welcome(std::shared_ptr<Guest> guest);
  asio::awaitable<void> answer(std::shared_ptr<Guest> guest);
  asio::awaitable<void> lead_in(std::shared_ptr<Guest> guest);
  void add(Socket socket);

  GateOptions options_;
  std::shared_ptr<TlsContext> tls_;
  std::string address_;
  asio::io_context io_;
  asio::ip::tcp::acceptor acceptor_;
  std::deque<std::weak_ptr<Guest>> silent_;  // the oldest first
  std::promise<void> over_;                  // every connection is closed
  std::thread thread_;
};

Status Gate::Impl::open() {
  auto wanted = parse_address(options_.key.address);
  if (!wanted) return fail(wanted.error());
  std::error_code error;
  asio::ip::tcp::resolver resolver(io_);
  const auto found = resolver.resolve(wanted->host, std::to_string(wanted->port),
                                      asio::ip::tcp::resolver::passive, error);
  if (!error) acceptor_.open(found.begin()->endpoint().protocol(), error);
  if (!error) keep_from_children(acceptor_.native_handle());
  if (!error) acceptor_.set_option(asio::socket_base::reuse_address(true), error);
  if (!error) acceptor_.bind(found.begin()->endpoint(), error);
  if (!error) acceptor_.listen(asio::socket_base::max_listen_connections, error);
  if (error) {
    return fail(Code::Refused,
                cat("cannot listen at ", options_.key.address, ": ", stream_error(error).what),
                "choose another address or port");
  }
  wanted->port = acceptor_.local_endpoint(error).port();
  address_ = to_string(*wanted);
  asio::co_spawn(io_, accept(), asio::detached);
  thread_ = std::thread([this] {
    io_.run();
    over_.set_value();
  });
  return {};
}

asio::awaitable<void> Gate::Impl::accept() {
  asio::steady_timer pause(io_);
  while (acceptor_.is_open()) {
    std::error_code error;
    asio::ip::tcp::socket socket = co_await acceptor_.async_accept(into(error));
    if (!error) {
      add(Socket(std::move(socket)));
      continue;
    }
    if (!acceptor_.is_open()) break;
    pause.expires_after(100ms);  // out of file descriptors, most likely
    co_await pause.async_wait(into(error));
  }
}

void Gate::Impl::add(Socket socket) {
  keep_from_children(socket.native_handle());
  tune_tcp(socket, kGone);
  std::erase_if(silent_, [](const auto& guest) { return guest.expired(); });
  if (silent_.size() >= kMaxGuests) {
    if (const auto oldest = silent_.front().lock()) oldest->close();
    silent_.pop_front();
  }
  const auto guest = std::make_shared<Guest>(std::move(socket), tls_);
  silent_.push_back(guest);
  asio::co_spawn(io_, welcome(guest), asio::detached);
}

asio::awaitable<void> Gate::Impl::welcome(std::shared_ptr<Guest> guest) {
  Guest::set_deadline(guest, kFirstWord);
  std::error_code error;
  co_await guest->outside.async_handshake(asio::ssl::stream_base::server, into(error));
  if (error) co_return;
  char first = 0;
  co_await asio::async_read(guest->outside, asio::buffer(&first, 1), into(error));
  if (error) co_return;
  if (first == '{') {
    co_await answer(guest);
  } else {
    co_await lead_in(guest);
  }
}

asio::awaitable<void> Gate::Impl::answer(std::shared_ptr<Guest> guest) {
  std::string question = "{";
  std::error_code error;
  const std::size_t size = co_await asio::async_read_until(
      guest->outside, asio::dynamic_buffer(question, kMaxLine), '\n', into(error));
  if (error) co_return;
  question.resize(size - 1);
  const auto from = guest->outside.next_layer().remote_endpoint(error);
  asio::ip::tcp::endpoint peer;
  if (!error && from.size() <= peer.capacity()) {
    peer.resize(from.size());
    std::copy_n(reinterpret_cast<const char*>(from.data()), from.size(),
                reinterpret_cast<char*>(peer.data()));
  }
  const std::string line = cat(options_.answer(question, peer.address().to_string()), "\n");
  co_await asio::async_write(guest->outside, asio::buffer(line), into(error));
  guest->outside.next_layer().shutdown(Socket::shutdown_send, error);
  char rest = 0;  // until it has read all
  co_await asio::async_read(guest->outside, asio::buffer(&rest, 1), into(error));
}

asio::awaitable<void> Gate::Impl::lead_in(std::shared_ptr<Guest> guest) {
  std::array<std::byte, protocol::kHelloBytes> hello{std::byte{'P'}};
  std::error_code error;
  co_await asio::async_read(guest->outside, asio::buffer(hello) + 1, into(error));
  if (error) co_return;
  const std::optional<NodeId> wanted = protocol::wanted_in(hello);
  const std::string text = wanted ? options_.address_of(*wanted) : "";
  const auto address = parse_address(text);
  if (!address || address->kind != Address::Kind::Unix) co_return;
  const asio::local::stream_protocol::endpoint endpoint(std::string(1, '\0') + address->name);
  co_await guest->inside.async_connect(endpoint, into(error));
  if (!error) co_await asio::async_write(guest->inside, asio::buffer(hello), into(error));
  if (error) co_return;
  keep_from_children(guest->inside.native_handle());
  guest->cancel_deadline();
  std::erase_if(silent_, [&](const auto& other) { return other.lock() == guest; });
  asio::co_spawn(io_, relay(guest, guest->inside, guest->outside), asio::detached);
  const bool is_gone = co_await relay(guest, guest->outside, guest->inside);
  if (is_gone) guest->close();  // the caller has closed, so nobody reads the other direction
}

Result<std::unique_ptr<Gate>> Gate::open(GateOptions options) {
  auto impl = std::make_unique<Impl>(std::move(options));
  if (const Status opened = impl->open(); !opened) return fail(opened.error());
  return std::unique_ptr<Gate>(new Gate(std::move(impl)));
}
Gate::Gate(std::unique_ptr<Impl> impl) : impl_(std::move(impl)) {}
Gate::~Gate() = default;
std::string Gate::address() const { return impl_->address(); }

// ---- whoever asks ----

namespace {

// How far a question has come, and what stopped it.
struct Asking {
  enum class Stage : std::uint8_t { Name, Reach, Prove, Answer, Done };
  Stage stage = Stage::Name;
  std::error_code error;
  std::string answer;
};

asio::awaitable<void> put(asio::io_context& io, Address to, std::shared_ptr<TlsContext> tls,
                          std::string line, Asking& asking) {
  asio::ip::tcp::resolver resolver(io);
  const auto found =
      co_await resolver.async_resolve(to.host, std::to_string(to.port), into(asking.error));
  if (asking.error) co_return;
  asking.stage = Asking::Stage::Reach;
  asio::ip::tcp::socket socket(io);
  co_await asio::async_connect(socket, found, into(asking.error));
  if (asking.error) co_return;
  asking.stage = Asking::Stage::Prove;
  TlsSocket stream(Socket(std::move(socket)), tls->context);
  co_await stream.async_handshake(asio::ssl::stream_base::client, into(asking.error));
  if (asking.error) co_return;
  co_await asio::async_write(stream, asio::buffer(line), into(asking.error));
  if (asking.error) co_return;
  asking.stage = Asking::Stage::Answer;
  const std::size_t size = co_await asio::async_read_until(
      stream, asio::dynamic_buffer(asking.answer, kPeerJson.bytes), '\n', into(asking.error));
  if (asking.error) co_return;
  asking.answer.resize(size - 1);
  asking.stage = Asking::Stage::Done;
}

Error what_stopped(const Asking& asking, const std::string& address, bool is_late) {
  using Stage = Asking::Stage;
  const std::string why = is_late ? "it does not answer" : stream_error(asking.error).what;
  switch (asking.stage) {
    case Stage::Name:
      return {Code::Unavailable, cat("the name in ", address, " cannot be found: ", why),
              "write the machine's number instead, as 192.168.1.20"};
    case Stage::Reach:
      if (asking.error == asio::error::connection_refused) {
        return {Code::NotFound, cat("nobody listens at ", address),
                "the run may have ended, or the port is another one"};
      }
      return {
          Code::Unavailable, cat("there is no way to ", address, ": ", why),
          "are both machines in one network, and does the firewall there let this port through?"};
    case Stage::Prove:
      if (is_late) break;
      return {Code::Refused, cat("whoever listens at ", address, " does not know this token"),
              "copy the whole line from the machine on which the run was started"};
    default:
      break;
  }
  return {Code::Unavailable, cat(address, " was reached, but did not answer: ", why),
          "is that Paceline's port?"};
}

}  // namespace

Result<std::string> ask(const GateKey& key, const std::string& question, Duration timeout) {
  auto address = parse_address(key.address);
  if (!address) return fail(address.error());
  Asking asking;
  asio::io_context io;
  asio::co_spawn(io, put(io, std::move(*address), make_tls(key.token), question + "\n", asking),
                 asio::detached);
  io.run_for(timeout);
  if (asking.stage == Asking::Stage::Done) return std::move(asking.answer);
  return fail(what_stopped(asking, key.address, !io.stopped()));
}

}  // namespace paceline::net
