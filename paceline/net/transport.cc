// The loop's thread owns everything here except the counters.
//
// Impl outlives its Transport while completions are pending. `closed_` tells them to do nothing.
#include "paceline/net/transport.h"

#include <algorithm>
#include <map>
#include <optional>
#include <set>
#include <utility>
#include <vector>

#include <boost/asio/io_context.hpp>
#include <boost/asio/local/stream_protocol.hpp>
#include <boost/asio/post.hpp>
#include <boost/asio/steady_timer.hpp>
#include <openssl/rand.h>

#include "paceline/base/check.h"
#include "paceline/base/text.h"
#include "paceline/net/address.h"
#include "paceline/net/backoff.h"
#include "paceline/net/connection.h"
#include "paceline/net/gateway.h"
#include "paceline/net/socket_file.h"
#include "paceline/os/socket.h"
#include "paceline/protocol/codec.h"
#include "paceline/protocol/frame.h"

namespace paceline::net {
namespace {

using Local = asio::local::stream_protocol;
using Clock = std::chrono::steady_clock;

constexpr Duration kAcceptPause = std::chrono::milliseconds(100);
// Maximum number of distinct warnings. Further ones become debug lines.
constexpr std::size_t kMaxWarnings = 64;

protocol::Nonce fresh_nonce() {
  protocol::Nonce nonce;
  const int drawn =
      RAND_bytes(reinterpret_cast<unsigned char*>(nonce.data()), static_cast<int>(nonce.size()));
  PACELINE_CHECK(drawn == 1, "the system gives random bytes");
  return nonce;
}

Result<Address> parse_unix_address(const std::string& text) {
  auto address = parse_address(text);
  if (!address || address->kind == Address::Kind::Unix) return address;
  return invalid(cat(text, " is not a Unix socket"), "write unix:PATH");
}

}  // namespace

class Transport::Impl final : public Connection::Owner, public std::enable_shared_from_this<Impl> {
 public:
  Impl(EventLoop& loop, TransportOptions options, BufferPool& pool, Handlers handlers)
      : loop_(loop),
        options_(std::move(options)),
        handlers_(std::move(handlers)),
        identity_{options_.self, options_.job, options_.secret},
        setup_{options_.limits,      model_, pool, counters_, options_.handshake_timeout,
               options_.link_timeout},
        sweep_(loop.context()),
        acceptor_(loop.context()),
        accept_pause_(loop.context()) {}

  void start() { sweep_on_loop(); }
  void close();

  Result<std::string> listen(const std::string& text);
  Status connect(NodeId peer, const std::string& text);
  void disconnect(NodeId peer);
  void send(NodeId to, const protocol::Message& message, Payload payload);
  void send_ahead(NodeId to, const Payload& payload, std::size_t offset);
  bool linked(NodeId peer) const;
  void flush(Duration deadline, std::function<void()> done);
  const Counters& counters() const { return counters_; }

  void on_authenticated(Connection& connection) override;
  void on_frame(Connection& connection, protocol::Frame frame, Duration arrival) override;
  void on_closed(Connection& connection, const Error& why) override;

 private:
  using ConnectionPtr = std::shared_ptr<Connection>;

  // A dialer tries to reach one peer until it succeeds.
  struct Dialer {
    explicit Dialer(asio::io_context& io) : timer(io), local(io) {}
    Address address;
    std::optional<Address> gateway;  // Fallback if nobody listens at the address.
    std::uint64_t attempt = 0;       // Completions of other attempts are stale.
    Clock::time_point outage_since = Clock::now();
    Clock::time_point linked_at{};
    asio::steady_timer timer;  // For the pause, or the deadline of the attempt.
    Local::socket local;
    ConnectionPtr pending;
    std::string last_error;
  };
  struct Peer {
    ConnectionPtr link;  // Authenticated. May be closed, with on_closed still to come.
    std::unique_ptr<Dialer> dialer;
  };

  asio::io_context& io() { return loop_.context(); }
  void log(LogLevel level, const std::string& text) {
    if (handlers_.on_log) handlers_.on_log(level, text);
  }
  void warn_once(const std::string& text);

  void accept_on_loop();
  void accepted_on_loop(Socket socket);
  ConnectionPtr make_connection(Socket socket, protocol::Handshake handshake, bool is_outgoing);

  void dial_on_loop(NodeId peer);
  void connect_on_loop(NodeId peer, Dialer& dialer, bool via_gateway);
  void reached_on_loop(NodeId peer, std::uint64_t attempt, const ErrorCode& error);
  void dial_failed_on_loop(NodeId peer, Dialer& dialer, const Error& why);
  void dial_later_on_loop(NodeId peer, Dialer& dialer);
  Dialer* dialer_of(NodeId peer, std::uint64_t attempt);
  static void stop_dialing(Dialer& dialer);

  void link_lost_on_loop(NodeId peer, const Error& why);
  void report_down(NodeId peer, const Error& why);
  void sweep_on_loop();
  void check_flush_on_loop(Clock::time_point until, const std::function<void()>& done);

  EventLoop& loop_;
  TransportOptions options_;
  DialBackoff backoff_{options_.retry_first, options_.retry_last};
  Handlers handlers_;
  protocol::HandshakeIdentity identity_;
  Counters counters_;
  protocol::ModelSize model_;
  Connection::Setup setup_;
  asio::steady_timer sweep_;
  Local::acceptor acceptor_;
  asio::steady_timer accept_pause_;  // Delay of the next accept after an error.
  bool closed_ = false;
  std::uint64_t last_id_ = 0;
  std::map<std::uint64_t, ConnectionPtr> unauthenticated_;  // Oldest first.
  std::map<std::uint64_t, ConnectionPtr> leaving_;
  std::map<NodeId, Peer> peers_;
  std::set<std::string> warned_;
};

// ---- listening ----

Result<std::string> Transport::Impl::listen(const std::string& text) {
  const auto address = parse_unix_address(text);
  if (!address) return fail(address.error());
  if (const ErrorCode error = listen_at(acceptor_, *address)) {
    return fail(Code::Refused, cat("cannot listen at ", text, ": ", stream_error(error).what),
                "check that its folder exists and has room");
  }
  accept_on_loop();
  return text;
}

void Transport::Impl::accept_on_loop() {
  acceptor_.async_accept([self = shared_from_this()](const ErrorCode& error, Local::socket socket) {
    if (self->closed_) return;
    if (!error) {
      self->accepted_on_loop(Socket(std::move(socket)));
      return self->accept_on_loop();
    }
    // The process is probably out of file descriptors, so an immediate retry would spin.
    self->warn_once(cat("cannot accept a connection: ", stream_error(error).what));
    self->accept_pause_.expires_after(kAcceptPause);
    self->accept_pause_.async_wait([self](const ErrorCode&) {
      if (!self->closed_) self->accept_on_loop();
    });
  });
}

Transport::Impl::ConnectionPtr Transport::Impl::make_connection(Socket socket,
                                                                protocol::Handshake handshake,
                                                                bool is_outgoing) {
  os::close_on_exec(socket.native_handle());
  return std::make_shared<Connection>(++last_id_, *this, setup_, std::move(socket),
                                      std::move(handshake), is_outgoing);
}

void Transport::Impl::accepted_on_loop(Socket socket) {
  if (unauthenticated_.size() >= options_.max_unauthenticated) {
    ++counters_.unauthenticated;
    unauthenticated_.begin()->second->abandon();
    unauthenticated_.erase(unauthenticated_.begin());
  }
  auto connection = make_connection(std::move(socket),
                                    protocol::Handshake::acceptor(identity_, fresh_nonce()), false);
  unauthenticated_.emplace(connection->id(), connection);
  connection->start();
}

// ---- dialing ----

Status Transport::Impl::connect(NodeId peer, const std::string& text) {
  const bool uses_folder = !options_.sockets.empty();
  auto address = parse_unix_address(uses_folder ? socket_address(options_.sockets, peer) : text);
  if (!address) return fail(address.error());
  auto& dialer = peers_[peer].dialer;
  if (dialer && dialer->address == *address) return {};
  if (dialer) stop_dialing(*dialer);
  dialer = std::make_unique<Dialer>(io());
  dialer->address = std::move(*address);
  // The gateway's path is shorter than the peer's, so it is valid too.
  if (uses_folder) dialer->gateway = parse_address(gateway_address(options_.sockets)).value();
  dialer->attempt = ++last_id_;
  if (linked(peer)) return {};
  asio::post(io(), [self = shared_from_this(), peer, attempt = dialer->attempt] {
    if (self->dialer_of(peer, attempt) != nullptr) self->dial_on_loop(peer);
  });
  return {};
}

Transport::Impl::Dialer* Transport::Impl::dialer_of(NodeId peer, std::uint64_t attempt) {
  if (closed_) return nullptr;
  const auto found = peers_.find(peer);
  if (found == peers_.end() || !found->second.dialer) return nullptr;
  Dialer* dialer = found->second.dialer.get();
  return dialer->attempt == attempt ? dialer : nullptr;
}

void Transport::Impl::stop_dialing(Dialer& dialer) {
  ErrorCode ignored;
  dialer.attempt = 0;
  dialer.timer.cancel();
  dialer.local.close(ignored);
  if (auto pending = std::exchange(dialer.pending, nullptr)) pending->abandon();
}

void Transport::Impl::dial_on_loop(NodeId peer) {
  Dialer& dialer = *peers_.at(peer).dialer;
  stop_dialing(dialer);
  dialer.attempt = ++last_id_;
  dialer.timer.expires_after(options_.handshake_timeout);
  dialer.timer.async_wait(
      [self = shared_from_this(), peer, attempt = dialer.attempt](const ErrorCode& cancelled) {
        if (!cancelled) self->reached_on_loop(peer, attempt, asio::error::timed_out);
      });
  connect_on_loop(peer, dialer, /*via_gateway=*/false);
}

void Transport::Impl::connect_on_loop(NodeId peer, Dialer& dialer, bool via_gateway) {
  dialer.local.async_connect(
      (via_gateway ? *dialer.gateway : dialer.address).name,
      [self = shared_from_this(), peer, attempt = dialer.attempt, via_gateway](ErrorCode error) {
        Dialer* mine = self->dialer_of(peer, attempt);
        if (!error || via_gateway || mine == nullptr || !mine->gateway) {
          return self->reached_on_loop(peer, attempt, error);
        }
        mine->local.close(error);
        self->connect_on_loop(peer, *mine, /*via_gateway=*/true);
      });
}

void Transport::Impl::reached_on_loop(NodeId peer, std::uint64_t attempt, const ErrorCode& error) {
  Dialer* dialer = dialer_of(peer, attempt);
  if (dialer == nullptr) return;
  if (error) {
    return dial_failed_on_loop(peer, *dialer,
                               {Code::Unavailable, stream_error(error).what, "is it running?"});
  }
  dialer->timer.cancel();
  dialer->pending =
      make_connection(Socket(std::move(dialer->local)),
                      protocol::Handshake::initiator(identity_, peer, fresh_nonce()), true);
  dialer->pending->start();
}

void Transport::Impl::dial_failed_on_loop(NodeId peer, Dialer& dialer, const Error& why) {
  const std::uint64_t attempt = dialer.attempt;
  const std::string text =
      cat(to_string(peer), " at ", to_string(dialer.address), ": ", to_string(why));
  if (text != std::exchange(dialer.last_error, text)) {
    log(why.code == Code::Unavailable ? LogLevel::Info : LogLevel::Warning, text);
  }
  // The log handler may have disconnected the peer.
  if (Dialer* mine = dialer_of(peer, attempt)) dial_later_on_loop(peer, *mine);
}

void Transport::Impl::dial_later_on_loop(NodeId peer, Dialer& dialer) {
  stop_dialing(dialer);
  dialer.attempt = ++last_id_;
  const auto missing = std::ranges::count_if(
      peers_, [](const auto& each) { return each.second.dialer && !each.second.link; });
  const Duration outage = Clock::now() - dialer.outage_since;
  // A new coordinator waits only a moment for its workers, and each has just one link to it.
  dialer.timer.expires_after(peer == kCoordinator ? backoff_.pause(outage) / 2
                                                  : backoff_.pause(outage, missing));
  dialer.timer.async_wait(
      [self = shared_from_this(), peer, attempt = dialer.attempt](const ErrorCode& cancelled) {
        if (!cancelled && self->dialer_of(peer, attempt) != nullptr) self->dial_on_loop(peer);
      });
}

void Transport::Impl::disconnect(NodeId peer) {
  const auto found = peers_.find(peer);
  if (found == peers_.end()) return;
  Peer gone = std::move(found->second);
  peers_.erase(found);
  if (gone.dialer) stop_dialing(*gone.dialer);
  if (gone.link && gone.link->up()) {
    leaving_.emplace(gone.link->id(), gone.link);
    gone.link->leave({Code::Cancelled, "is no longer needed"});
  }
}

// ---- links ----

void Transport::Impl::on_authenticated(Connection& connection) {
  const NodeId peer = connection.peer();
  Peer& entry = peers_[peer];
  ConnectionPtr authenticated;
  if (connection.is_outgoing()) {
    authenticated = std::exchange(entry.dialer->pending, nullptr);
  } else if (const auto found = unauthenticated_.find(connection.id());
             found != unauthenticated_.end()) {
    authenticated = found->second;
    unauthenticated_.erase(found);
  }
  PACELINE_CHECK(authenticated.get() == &connection, "only our own connections are authenticated");
  if (entry.dialer) {
    stop_dialing(*entry.dialer);
    entry.dialer->last_error.clear();
    entry.dialer->linked_at = Clock::now();
  }
  const ConnectionPtr old = std::exchange(entry.link, authenticated);
  if (old) {
    // The peer may dial again before the old link has ended. A refusal must not get lost then.
    const Error* const leaving = old->leaving_because();
    const Error why =
        leaving != nullptr ? *leaving : Error{Code::Unavailable, "has made a newer connection"};
    old->abandon();
    report_down(peer, why);
  }
  // on_down may have disconnected it.
  if (authenticated->up() && handlers_.on_up) handlers_.on_up(peer);
}

void Transport::Impl::on_frame(Connection& connection, protocol::Frame frame, Duration arrival) {
  const NodeId peer = connection.peer();
  if (frame.type == protocol::kRefusal) {
    const auto* why = reinterpret_cast<const char*>(frame.head.data());
    return connection.break_later(
        {Code::Corruption,
         cat("could not read what it was sent: ", std::string_view(why, frame.head.size()))});
  }
  auto message = protocol::decode(frame.type, frame.head);
  if (!message) return connection.refuse(message.error().what);
  model_.note_received(peer, *message);
  if (const auto* bucket = std::get_if<protocol::PushBucket>(&*message)) {
    const std::uint64_t max_bytes = protocol::max_payload_bytes(protocol::type_of(protocol::Push{}),
                                                                options_.limits, model_.floats());
    const Status added =
        connection.buckets_in().add(*bucket, frame.payload, max_bytes, setup_.pool);
    if (!added) connection.refuse(added.error().what);
    return connection.buckets_in().add_arrival(arrival);
  }
  if (std::holds_alternative<protocol::Push>(*message) && !frame.payload) {
    arrival = connection.buckets_in().arrival();
    frame.payload = connection.buckets_in().take();
  }
  if (handlers_.on_message) {
    handlers_.on_message(peer, std::move(*message), std::move(frame.payload), arrival);
  }
}

void Transport::Impl::on_closed(Connection& connection, const Error& why) {
  if (leaving_.erase(connection.id()) > 0) return;
  if (!connection.is_outgoing() && unauthenticated_.erase(connection.id()) > 0) {
    ++counters_.unauthenticated;
    const std::string text = cat("refused a connection: ", to_string(why));
    return why.code == Code::Refused ? warn_once(text) : log(LogLevel::Debug, text);
  }
  const NodeId peer = connection.peer();
  const auto found = peers_.find(peer);
  if (found == peers_.end()) return;
  Peer& entry = found->second;
  if (entry.link.get() == &connection) return link_lost_on_loop(peer, why);
  if (entry.dialer && entry.dialer->pending.get() == &connection) {
    dial_failed_on_loop(peer, *entry.dialer, why);
  }
}

void Transport::Impl::link_lost_on_loop(NodeId peer, const Error& why) {
  Peer& entry = peers_.at(peer);
  entry.link = nullptr;
  if (entry.dialer) {
    Dialer& dialer = *entry.dialer;
    // A link that breaks at once does not reset the pause.
    const bool lasted = Clock::now() - dialer.linked_at >= options_.retry_last;
    if (lasted) dialer.outage_since = Clock::now();
    dial_later_on_loop(peer, dialer);
  } else {
    peers_.erase(peer);
  }
  report_down(peer, why);
}

void Transport::Impl::report_down(NodeId peer, const Error& why) {
  const bool refused = why.code == Code::Corruption || why.code == Code::InvalidArgument;
  if (handlers_.on_down)
    handlers_.on_down(peer, cat(to_string(peer), " ", to_string(why)), refused);
}

bool Transport::Impl::linked(NodeId peer) const {
  const auto found = peers_.find(peer);
  return found != peers_.end() && found->second.link && found->second.link->up();
}

void Transport::Impl::send(NodeId to, const protocol::Message& message, Payload payload) {
  model_.note_sent(to, message);
  if (!linked(to)) return;
  Connection& link = *peers_.at(to).link;
  if (const BucketSender::Buckets rest = link.buckets_out().finish(payload); !rest.empty()) {
    for (const auto& [bucket, bytes] : rest) send(to, bucket, bytes);
    return send(to, message, nullptr);
  }
  const std::size_t payload_bytes = size_of(payload);
  std::string head = protocol::encode_frame(message, payload_bytes);
  if (head.size() - protocol::kFrameHeaderBytes > options_.limits.head_bytes ||
      payload_bytes > protocol::max_payload_bytes(protocol::type_of(message), options_.limits)) {
    return link.break_later(
        {Code::InvalidArgument, cat("cannot be sent a ", protocol::name_of(message), " of ",
                                    bytes_text(static_cast<double>(head.size() + payload_bytes)),
                                    ": more than the protocol's limits")});
  }
  const std::size_t bytes = link.waiting_bytes() + head.size() + payload_bytes;
  const bool full = link.queued_messages() >= options_.max_queued_messages ||
                    (link.queued_messages() > 0 && bytes > options_.max_queued_bytes);
  if (full) {
    return link.break_later(
        {Code::Unavailable,
         cat("is too slow: ", link.queued_messages(), " messages (",
             bytes_text(static_cast<double>(link.queued_bytes())), ") wait for it")});
  }
  counters_.payload_bytes_out += payload_bytes;
  if (os::Fd handle = link.share(payload); handle.is_open()) {
    return link.send(protocol::encode_frame(message, payload_bytes, true), nullptr,
                     std::move(handle));
  }
  link.send(std::move(head), payload_bytes > 0 ? std::move(payload) : nullptr);
}

// The queue's limit spares only one message, so a huge payload must be sent in one piece.
void Transport::Impl::send_ahead(NodeId to, const Payload& payload, std::size_t offset) {
  if (!linked(to) || size_of(payload) > options_.max_queued_bytes / 3) return;
  Connection& link = *peers_.at(to).link;
  if (link.is_local()) return;
  for (const auto& [bucket, bytes] : link.buckets_out().advance(payload, offset))
    send(to, bucket, bytes);
}

// ---- the rest ----

void Transport::Impl::warn_once(const std::string& text) {
  const bool first = warned_.size() < kMaxWarnings && warned_.insert(text).second;
  log(first ? LogLevel::Warning : LogLevel::Debug, text);
}

// Breaks links that should move bytes and do not. A Unix socket has no timers of its own.
void Transport::Impl::sweep_on_loop() {
  sweep_.expires_after(options_.link_timeout / 4);
  sweep_.async_wait([self = shared_from_this()](const ErrorCode&) {
    if (self->closed_) return;
    std::vector<ConnectionPtr> links;  // Breaking a link changes peers_.
    for (const auto& [peer, entry] : self->peers_) {
      if (entry.link) links.push_back(entry.link);
    }
    // The last quarter of the timeout may pass until the next sweep.
    const auto limit = Clock::now() - self->options_.link_timeout * 3 / 4;
    for (const ConnectionPtr& link : links) link->check_progress(limit);
    self->sweep_on_loop();
  });
}

void Transport::Impl::flush(Duration deadline, std::function<void()> done) {
  asio::post(io(), [self = shared_from_this(), until = Clock::now() + deadline,
                    done = std::move(done)] { self->check_flush_on_loop(until, done); });
}

void Transport::Impl::check_flush_on_loop(Clock::time_point until,
                                          const std::function<void()>& done) {
  if (closed_) return;
  const auto is_sent = [](const ConnectionPtr& link) {
    return !link || link->queued_messages() == 0;
  };
  const bool empty =
      std::ranges::all_of(peers_, is_sent, [](auto& one) { return one.second.link; }) &&
      std::ranges::all_of(leaving_, is_sent, [](auto& one) { return one.second; });
  if (empty || Clock::now() >= until) return done();
  const auto timer = std::make_shared<asio::steady_timer>(io(), std::chrono::milliseconds(1));
  timer->async_wait([self = shared_from_this(), timer, until, done](const ErrorCode&) {
    self->check_flush_on_loop(until, done);
  });
}

void Transport::Impl::close() {
  closed_ = true;
  handlers_ = {};
  sweep_.cancel();
  accept_pause_.cancel();
  ErrorCode ignored;
  acceptor_.close(ignored);
  for (const auto& [id, connection] : unauthenticated_) connection->abandon();
  for (const auto& [id, connection] : leaving_) connection->abandon();
  for (const auto& [peer, entry] : peers_) {
    if (entry.dialer) stop_dialing(*entry.dialer);
    if (entry.link) entry.link->abandon();
  }
  unauthenticated_.clear();
  leaving_.clear();
  peers_.clear();
}

// ---- the public interface ----

Transport::Transport(EventLoop& loop, TransportOptions options, BufferPool& pool, Handlers handlers)
    : impl_(std::make_shared<Impl>(loop, std::move(options), pool, std::move(handlers))) {
  impl_->start();
}
Transport::~Transport() { impl_->close(); }
Result<std::string> Transport::listen(const std::string& address) { return impl_->listen(address); }
Status Transport::connect(NodeId peer, const std::string& address) {
  return impl_->connect(peer, address);
}
void Transport::disconnect(NodeId peer) { impl_->disconnect(peer); }
void Transport::send(NodeId peer, const protocol::Message& message, Payload payload) {
  impl_->send(peer, message, std::move(payload));
}
void Transport::send_ahead(NodeId peer, const Payload& payload, std::size_t offset) {
  impl_->send_ahead(peer, payload, offset);
}
bool Transport::linked(NodeId peer) const { return impl_->linked(peer); }
void Transport::flush(Duration deadline, std::function<void()> done) {
  impl_->flush(deadline, std::move(done));
}
const Counters& Transport::counters() const { return impl_->counters(); }

}  // namespace paceline::net
