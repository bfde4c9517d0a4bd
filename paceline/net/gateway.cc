#include "paceline/net/gateway.h"

#include <future>
#include <thread>
#include <utility>

#include <boost/asio/executor_work_guard.hpp>
#include <boost/asio/io_context.hpp>
#include <boost/asio/ip/tcp.hpp>
#include <boost/asio/ip/v6_only.hpp>
#include <boost/asio/post.hpp>

#include "paceline/base/mutex.h"
#include "paceline/base/text.h"
#include "paceline/net/admission.h"
#include "paceline/net/broker.h"
#include "paceline/net/messenger.h"
#include "paceline/net/socket_file.h"

namespace paceline::net {
namespace {

// Time limit for the agent's answer to a request. Saving a large model takes minutes.
constexpr Duration kAnswerTimeout = std::chrono::minutes(10);
constexpr Duration kDescriptorPause = std::chrono::milliseconds(100);

// Other threads reach the gateway's thread through a mailbox, which may outlive the gateway.
class Mailbox {
 public:
  explicit Mailbox(asio::io_context& io) : io_(&io) {}
  void post(std::function<void()> task) PACELINE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    if (io_ != nullptr) asio::post(*io_, std::move(task));
  }
  void close() PACELINE_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    io_ = nullptr;
  }

 private:
  Mutex mutex_;
  asio::io_context* io_ PACELINE_GUARDED_BY(mutex_);
};

Async<> write_last(TlsSocketPtr socket, PacketKind kind, std::string body) {
  co_await socket->write_packet(kind, std::move(body));
  socket->end_writing();
}

Async<> turn_away(TlsSocketPtr socket, PacketKind kind, std::string why) {
  co_await write_last(socket, kind, std::move(why));
  co_await socket->drain();
}

void send_answer(const VisitPtr& visit, std::string answer) {
  if (!visit || std::exchange(visit->is_served, true)) return;
  const bool fits = answer.size() <= max_body_bytes(PacketKind::Answer);
  if (!fits) answer = cat("has an answer of ", answer.size(), " bytes, which is too large");
  spawn(
      visit->socket->executor(),
      write_last(visit->socket, fits ? PacketKind::Answer : PacketKind::Later, std::move(answer)));
}

}  // namespace

// After open(), only the gateway's thread uses the members, except for the mailbox and the address.
class Gateway::Impl {
 public:
  Impl(GatewayOptions options, TlsSetup tls)
      : context_{io_.get_executor(), std::move(options), std::move(tls)} {}
  ~Impl();
  Impl(const Impl&) = delete;
  Impl& operator=(const Impl&) = delete;

  Status open();
  const std::string& address() const { return address_; }
  void set_routes(Routes routes);
  void send(HostId to, std::string message);

 private:
  Status open_port();
  Status open_socket_file();
  template <typename Acceptor>
  Async<> accept_all(Acceptor& acceptor);
  void welcome(asio::ip::tcp::socket socket);
  void welcome(asio::local::stream_protocol::socket socket);
  Async<> authenticate(VisitPtr visit, Socket socket);
  Async<> serve(VisitPtr visit, Caller caller);
  Async<> answer(VisitPtr visit, const Caller& caller, std::string question);
  void finish();

  asio::io_context io_{1};
  GatewayContext context_;
  Admission admission_{context_};
  Messenger messenger_{context_};
  Broker broker_{context_};
  asio::ip::tcp::acceptor port_{io_};
  asio::local::stream_protocol::acceptor socket_file_{io_};
  std::string address_;
  std::shared_ptr<Mailbox> mailbox_ = std::make_shared<Mailbox>(io_);
  asio::executor_work_guard<asio::io_context::executor_type> work_{io_.get_executor()};
  std::promise<void> over_;  // Set when all connections are closed.
  std::thread thread_;
};

// ---- beginning and end ----

Status Gateway::Impl::open() {
  if (!context_.options.listen.empty()) {
    if (const Status opened = open_port(); !opened) return opened;
    spawn(context_.executor, accept_all(port_));
  }
  if (!context_.options.sockets.empty()) {
    if (const Status opened = open_socket_file(); !opened) return opened;
    spawn(context_.executor, accept_all(socket_file_));
  }
  thread_ = std::thread([this] {
    io_.run();
    over_.set_value();
  });
  return {};
}

Status Gateway::Impl::open_port() {
  auto wanted = parse_tcp_address(context_.options.listen);
  if (!wanted) return fail(wanted.error());
  ErrorCode error;
  asio::ip::tcp::resolver resolver(io_);
  const auto found = resolver.resolve(wanted->host, std::to_string(wanted->port),
                                      asio::ip::tcp::resolver::passive, error);
  const auto endpoint = error ? asio::ip::tcp::endpoint() : found.begin()->endpoint();
  if (!error) port_.open(endpoint.protocol(), error);
  if (!error) port_.set_option(asio::socket_base::reuse_address(true), error);
  if (!error && wanted->host == "::") port_.set_option(asio::ip::v6_only(false), error);
  if (!error) port_.bind(endpoint, error);
  if (!error) port_.listen(asio::socket_base::max_listen_connections, error);
  if (error) {
    return fail(Code::Refused,
                cat("cannot listen at ", context_.options.listen, ": ", stream_error(error).what),
                "choose another address or port");
  }
  wanted->port = port_.local_endpoint(error).port();
  address_ = to_string(*wanted);
  return {};
}

Status Gateway::Impl::open_socket_file() {
  if (const Status made = make_socket_folder(context_.options.sockets); !made) return made;
  const auto address = parse_address(gateway_address(context_.options.sockets));
  if (!address) return fail(address.error());
  const ErrorCode error = listen_at(socket_file_, *address);
  if (!error) return {};
  return fail(Code::Refused,
              cat("cannot listen at ", address->name, ": ", stream_error(error).what));
}

// Other machines must still hear that the run is over.
Gateway::Impl::~Impl() {
  mailbox_->close();
  if (!thread_.joinable()) return;
  asio::post(io_, [this] { finish(); });
  if (over_.get_future().wait_for(kClosingTimeout) != std::future_status::ready) io_.stop();
  thread_.join();
}

void Gateway::Impl::finish() {
  ErrorCode ignored;
  port_.close(ignored);
  socket_file_.close(ignored);
  admission_.finish();
  messenger_.finish();
  broker_.finish();
  work_.reset();
}

void Gateway::Impl::set_routes(Routes routes) {
  mailbox_->post([this, routes = std::move(routes)]() mutable {
    context_.routes.set(std::move(routes));
    admission_.follow_routes();
    messenger_.follow_routes();
    broker_.follow_routes();
  });
}

void Gateway::Impl::send(HostId to, std::string message) {
  mailbox_->post([this, to, message = std::move(message)] { messenger_.send(to, message); });
}

// ---- connections ----

template <typename Acceptor>
Async<> Gateway::Impl::accept_all(Acceptor& acceptor) {
  bool has_warned = false;
  while (acceptor.is_open()) {
    ErrorCode error;
    typename Acceptor::protocol_type::socket socket(io_);
    co_await acceptor.async_accept(socket, into(error));
    if (!acceptor.is_open()) break;
    if (!error) {
      welcome(std::move(socket));
      continue;
    }
    if (error == asio::error::no_descriptors && !std::exchange(has_warned, true)) {
      context_.warn("this machine cannot accept more connections; raise `ulimit -n`");
    }
    co_await pause_for(context_.executor, kDescriptorPause);
  }
}

void Gateway::Impl::welcome(asio::local::stream_protocol::socket socket) {
  spawn(context_.executor, broker_.serve_process(Socket(std::move(socket))));
}

void Gateway::Impl::welcome(asio::ip::tcp::socket socket) {
  ErrorCode is_gone;
  const auto from = without_mapping(socket.remote_endpoint(is_gone).address());
  if (is_gone) return;
  const auto visit = std::make_shared<Visit>(Visit{context_.make_socket(), from});
  admission_.add_stranger(visit);
  spawn(context_.executor, authenticate(visit, Socket(std::move(socket))));
}

// Only OpenSSL reads what a stranger sends.
Async<> Gateway::Impl::authenticate(VisitPtr visit, Socket socket) {
  const TlsSocketPtr tls = visit->socket;
  tls->deadline().set(kOpeningTimeout);
  const ErrorCode error = co_await tls->accept(std::move(socket), context_.routes.token());
  if (error) {
    tls->end_writing();
    co_return co_await tls->drain();
  }
  visit->proof = tls->proof();
  std::optional<Caller> caller = context_.routes.identify(visit->proof);
  if (!context_.routes.is_set()) {
    co_await turn_away(tls, PacketKind::Later, "is in no run yet");
  } else if (!caller) {
    co_await turn_away(tls, PacketKind::Refusal, "does not know this key or token");
  } else if (!admission_.admit(visit)) {
    co_await turn_away(tls, PacketKind::Later, "has too many connections of this kind");
  } else {
    caller->address = visit->from.to_string();
    const bool may_stand_by = caller->kind == Caller::Kind::Host;
    tls->deadline().set(may_stand_by ? kStandbyTimeout : kOpeningTimeout);
    co_await serve(visit, *caller);
  }
}

Async<> Gateway::Impl::serve(VisitPtr visit, Caller caller) {
  const Routes::Peer peer{caller.host, visit->proof.key, {}};
  const bool is_peer = caller.kind == Caller::Kind::Host && context_.routes.has(peer);
  const PacketReader reader =
      is_peer ? PacketReader(PacketKind::Request, PacketKind::Alive, PacketKind::Link)
              : PacketReader(PacketKind::Request);
  auto first = co_await visit->socket->read_packet(reader);
  visit->socket->deadline().set(kOpeningTimeout);
  if (!first) {
    const std::string why = cat("cannot read the request: ", to_string(first.error()));
    co_await turn_away(visit->socket, PacketKind::Refusal, why);
  } else if (first->kind == PacketKind::Request) {
    co_await answer(visit, caller, std::move(first->body));
  } else if (first->kind == PacketKind::Link) {
    co_await broker_.serve_host(peer, visit->socket, std::move(first->body));
  } else {
    visit->is_served = true;
    co_await messenger_.serve(peer.id, visit->socket);
  }
}

Async<> Gateway::Impl::answer(VisitPtr visit, const Caller& caller, std::string question) {
  if (!context_.options.on_request) co_return;
  visit->socket->deadline().set(kAnswerTimeout);
  context_.options.on_request(caller, std::move(question),
                              [mailbox = mailbox_, weak = std::weak_ptr(visit)](std::string text) {
                                mailbox->post([weak, text = std::move(text)]() mutable {
                                  send_answer(weak.lock(), std::move(text));
                                });
                              });
  // The caller closes when it has the answer, or gives up.
  co_await visit->socket->drain();
  visit->socket->close();
}

// ---- the public interface ----

Result<std::unique_ptr<Gateway>> Gateway::open(GatewayOptions options) {
  auto tls = make_tls_setup(&options.identity);
  if (!tls) return fail(tls.error());
  auto impl = std::make_unique<Impl>(std::move(options), std::move(*tls));
  if (const Status opened = impl->open(); !opened) return fail(opened.error());
  return std::unique_ptr<Gateway>(new Gateway(std::move(impl)));
}
Gateway::Gateway(std::unique_ptr<Impl> impl) : impl_(std::move(impl)) {}
Gateway::~Gateway() = default;
std::string Gateway::address() const { return impl_->address(); }
void Gateway::set_routes(Routes routes) { impl_->set_routes(std::move(routes)); }
void Gateway::send(HostId to, std::string message) { impl_->send(to, std::move(message)); }

}  // namespace paceline::net
