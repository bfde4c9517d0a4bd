#include "paceline/net/broker.h"

#include <array>
#include <memory>

#include <boost/asio/posix/stream_descriptor.hpp>
#include <boost/asio/read.hpp>

#include "paceline/net/handover.h"
#include "paceline/net/socket_file.h"
#include "paceline/os/events.h"
#include "paceline/os/socket.h"

namespace paceline::net {
namespace {

constexpr Duration kTrafficPause = std::chrono::milliseconds(500);
// After a new map, a hello often comes before its process listens. Waiting here is quicker and
// cheaper than another TLS handshake.
constexpr Duration kProcessWait = std::chrono::seconds(1);
constexpr Duration kProcessPoll = std::chrono::milliseconds(25);

}  // namespace

struct Broker::Link {
  explicit Link(Socket socket)
      : inside(std::move(socket)), deadline(inside.get_executor(), [this] { close(); }) {
    deadline.set(kOpeningTimeout);
  }
  ~Link() {
    if (tcp.is_open()) close();
  }
  Link(const Link&) = delete;
  Link& operator=(const Link&) = delete;

  // The Unix socket closes first, so the process can tell this from the peer's end (tls_stream.cc).
  void close() {
    is_closed = true;
    ErrorCode ignored;
    inside.shutdown(Socket::shutdown_both, ignored);
    inside.close(ignored);
    process.close(ignored);
    if (outside) outside->close();
    if (draining.is_open()) draining.release();
    if (tcp.is_open()) os::end_connection(tcp.get());
    tcp.reset();
  }

  Socket inside;
  TlsSocketPtr outside;  // Null after the handover.
  // After the handover, Asio must not know the socket, or each packet would wake this thread.
  os::Fd tcp;
  asio::posix::stream_descriptor draining{inside.get_executor()};  // Borrows tcp at the end.
  asio::posix::stream_descriptor process{inside.get_executor()};   // Readable once it has ended.
  Deadline deadline;
  Routes::Peer peer;
  NodeId here;
  NodeId there;
  bool is_closed = false;
};

bool Broker::allows(const Link& link) const {
  const RouteTable& routes = context_.routes;
  return !is_finishing_ && routes.has(link.peer) && routes.host_of(link.there) == link.peer.id &&
         routes.host_of(link.here) == routes.self();
}

void Broker::enter(const LinkPtr& link, const protocol::LinkEnds& ends) {
  std::weak_ptr<Link>& place = links_[{ends.from, ends.to}];
  if (const LinkPtr old = place.lock()) old->close();
  place = link;
}

Async<> Broker::serve_process(Socket socket) {
  const auto link = std::make_shared<Link>(std::move(socket));
  std::string hello(protocol::kHelloBytes, '\0');
  ErrorCode error;
  co_await asio::async_read(link->inside, asio::buffer(hello), into(error));
  const auto ends = protocol::ends_of(hello);
  if (error || !ends) co_return;
  const auto host = context_.routes.host_of(ends->to);
  const Routes::Peer* const peer = host ? context_.routes.find(*host) : nullptr;
  if (peer == nullptr || peer->address.empty()) co_return;
  link->peer = *peer;
  link->here = ends->from;
  link->there = ends->to;
  if (!allows(*link)) co_return;
  enter(link, *ends);

  link->outside = standbys_.take(link->peer);
  if (link->outside) {
    const bool stands = co_await offer(link, hello);
    if (stands) co_return hand_over(link, hello);
    link->outside->close();
    if (link->is_closed) co_return standbys_.close_all();  // The others may be dead too.
  }
  link->outside = context_.make_socket();
  const Proof wanted{.key = link->peer.key, .token = {}};
  const Status connected = co_await link->outside->connect(link->peer.address, wanted);
  if (!connected) co_return;
  const bool stands = co_await offer(link, hello);
  if (stands) hand_over(link, hello);
}

// Returns whether the other gateway has reached its process, whose bytes follow the reply.
Async<bool> Broker::offer(LinkPtr link, std::string hello) {
  link->outside->stop_reading_ahead();
  co_await link->outside->write_packet(PacketKind::Link, std::move(hello));
  const PacketReader reader(PacketKind::Alive);
  const auto reply = co_await link->outside->read_packet(reader);
  co_return reply.has_value();
}

Async<> Broker::serve_host(Routes::Peer peer, TlsSocketPtr socket, std::string hello) {
  const auto ends = protocol::ends_of(hello);
  if (!ends || context_.routes.host_of(ends->from) != peer.id) co_return;
  const auto link = std::make_shared<Link>(Socket(context_.executor));
  link->outside = socket;
  link->peer = peer;
  link->here = ends->to;
  link->there = ends->from;
  const bool is_reached = co_await reach_process(link);
  if (!is_reached || !allows(*link)) co_return;
  enter(link, *ends);
  const ErrorCode error = co_await socket->write_packet(PacketKind::Alive, std::string());
  if (!error) hand_over(link, hello);
}

Async<bool> Broker::reach_process(LinkPtr link) {
  const auto address = parse_address(socket_address(context_.options.sockets, link->here));
  const auto until = Steady::now() + kProcessWait;
  while (address && !is_finishing_ && !link->is_closed && Steady::now() < until) {
    if (allows(*link)) {
      ErrorCode error;
      const asio::local::stream_protocol::endpoint endpoint(address->name);
      co_await link->inside.async_connect(endpoint, into(error));
      if (!error) co_return true;
      link->inside.close(error);
    }
    co_await pause_for(context_.executor, kProcessPoll);
  }
  co_return false;
}

void Broker::hand_over(const LinkPtr& link, const std::string& hello) {
  if (link->is_closed) return;
  const std::string message =
      encode_handover({link->outside->export_secret(Handover::kSecretBytes), hello});
  link->tcp = std::exchange(link->outside, nullptr)->release();
  if (message.size() != Handover::kBytes || !link->tcp.is_open()) return link->close();
  const std::array parts{std::as_bytes(std::span(message))};
  const os::Transferred sent =
      os::send_with_file(link->inside.native_handle(), parts, link->tcp.get());
  if (sent.bytes < message.size()) return link->close();
  link->deadline.clear();
  spawn(context_.executor, attend(link));
  spawn(context_.executor, watch_process(link));
}

Async<> Broker::attend(LinkPtr link) {
  std::array<char, 4096> dropped{};
  ErrorCode error;
  while (!error) {
    co_await link->inside.async_read_some(asio::buffer(dropped), into(error));
    if (!error) note_traffic(link->peer.id);
  }
  if (link->is_closed) co_return;
  // The last bytes of the process may still be on their way out. Closing with unread bytes would
  // reset the connection, and the peer could lose them.
  link->deadline.set(context_.options.link_timeout);
  os::end_writing(link->tcp.get());
  link->draining.assign(link->tcp.get(), error);
  while (!error) co_await link->draining.async_read_some(asio::buffer(dropped), into(error));
  link->close();
}

// A loader that a script has forked keeps the script's sockets open.
Async<> Broker::watch_process(LinkPtr link) {
  const int process = os::open_peer_process(link->inside.native_handle());
  if (process < 0) co_return;
  ErrorCode error;
  link->process.assign(process, error);
  if (error) co_return os::Fd(process).reset();
  while (link->process.is_open() && !os::await_data({process}, {}).front()) {
    co_await link->process.async_wait(asio::posix::stream_descriptor::wait_read, into(error));
  }
  link->inside.shutdown(Socket::shutdown_both, error);
}

void Broker::note_traffic(HostId from) {
  const auto now = Steady::now();
  const auto [told_at, is_first] = traffic_told_at_.try_emplace(from, now);
  if (!is_first && now - told_at->second < kTrafficPause) return;
  told_at->second = now;
  if (context_.options.on_traffic) context_.options.on_traffic(from);
}

void Broker::follow_routes() {
  standbys_.follow_routes();
  std::erase_if(links_, [&](const auto& entry) {
    const LinkPtr link = entry.second.lock();
    if (link && !allows(*link)) link->close();
    return !link || link->is_closed;
  });
  std::erase_if(traffic_told_at_,
                [&](const auto& entry) { return context_.routes.find(entry.first) == nullptr; });
}

void Broker::finish() {
  is_finishing_ = true;
  standbys_.close_all();
  for (const auto& [ends, each] : links_) {
    if (const LinkPtr link = each.lock(); link && !link->tcp.is_open()) link->close();
  }
}

}  // namespace paceline::net
