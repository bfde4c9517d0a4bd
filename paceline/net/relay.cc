#include "paceline/net/relay.h"

#include <memory>

#include <boost/asio/read.hpp>
#include <boost/asio/write.hpp>

#include "paceline/net/socket_file.h"

namespace paceline::net {
namespace {

constexpr std::size_t kCopyBytes = TlsSession::kMaxPlainBytes;
constexpr Duration kTrafficPause = std::chrono::milliseconds(500);
// After a new map, a hello often comes before its process listens. Waiting here is quicker and
// cheaper than another TLS handshake.
constexpr Duration kProcessWait = std::chrono::seconds(1);
constexpr Duration kProcessPoll = std::chrono::milliseconds(25);

// The system maps these pages only when bytes arrive, so a quiet link costs little.
std::unique_ptr<char[]> make_copy_buffer() {
  return std::make_unique_for_overwrite<char[]>(kCopyBytes);
}

// Asio would write at most 64 KiB in one call.
std::size_t all_at_once(const ErrorCode& error, std::size_t) { return error ? 0 : kCopyBytes; }

bool is_closed_by_peer(const ErrorCode& error) {
  return error == asio::error::eof || error == asio::error::connection_reset;
}

}  // namespace

struct Relay::Link {
  explicit Link(Socket socket)
      : inside(std::move(socket)), deadline(inside.get_executor(), [this] { close(); }) {
    deadline.set(kOpeningTimeout);
  }
  void close() {
    is_closed = true;
    ErrorCode ignored;
    inside.close(ignored);
    if (outside) outside->close();
  }

  Socket inside;
  TlsSocketPtr outside;
  Deadline deadline;
  Routes::Peer peer;
  NodeId here;
  NodeId there;
  bool stands = false;
  bool is_closed = false;
};

bool Relay::allows(const Link& link) const {
  const RouteTable& routes = context_.routes;
  return !is_finishing_ && routes.has(link.peer) && routes.host_of(link.there) == link.peer.id &&
         routes.host_of(link.here) == routes.self();
}

void Relay::enter(const LinkPtr& link, const protocol::LinkEnds& ends) {
  std::weak_ptr<Link>& place = links_[{ends.from, ends.to}];
  if (const LinkPtr old = place.lock()) old->close();
  place = link;
}

Async<> Relay::serve_process(Socket socket) {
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
    if (stands) co_return start(link);
    link->outside->close();
    if (link->is_closed) co_return standbys_.close_all();  // The others may be dead too.
  }
  link->outside = context_.make_socket();
  const Proof wanted{.key = link->peer.key, .token = {}};
  const Status connected = co_await link->outside->connect(link->peer.address, wanted);
  if (!connected) co_return;
  const bool stands = co_await offer(link, hello);
  if (stands) start(link);
}

// Returns whether the other gateway has passed the hello to its process.
Async<bool> Relay::offer(LinkPtr link, std::string hello) {
  co_await link->outside->write_packet(PacketKind::Link, std::move(hello));
  const PacketReader reader(PacketKind::Alive);
  const auto reply = co_await link->outside->read_packet(reader);
  co_return reply.has_value();
}

Async<> Relay::serve_host(Routes::Peer peer, TlsSocketPtr socket, std::string hello) {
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
  ErrorCode error;
  co_await asio::async_write(link->inside, asio::buffer(hello), into(error));
  if (!error) error = co_await socket->write_packet(PacketKind::Alive, std::string());
  if (!error) start(link);
}

Async<bool> Relay::reach_process(LinkPtr link) {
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

void Relay::start(const LinkPtr& link) {
  link->stands = true;
  link->deadline.clear();
  link->outside->deadline().clear();
  spawn(context_.executor, copy_outward(link));
  spawn(context_.executor, copy_inward(link));
}

// When one direction ends, the other one stays open for a while: it may bring the reason. A link
// that has timed out closes at once, so that the process can tell the difference (stream.cc).
Async<> Relay::copy_outward(LinkPtr link) {
  const auto bytes = make_copy_buffer();
  ErrorCode error;
  while (!error) {
    const std::size_t n =
        co_await link->inside.async_read_some(asio::buffer(bytes.get(), kCopyBytes), into(error));
    if (error) break;
    error = co_await link->outside->write(std::span(bytes.get(), n));
    if (error == asio::error::timed_out) co_return link->close();
  }
  link->outside->end_writing();
  link->deadline.set(context_.options.link_timeout);
}

Async<> Relay::copy_inward(LinkPtr link) {
  const auto bytes = make_copy_buffer();
  ErrorCode error;
  while (!error) {
    std::size_t n = 0;
    const ErrorCode ended =
        co_await link->outside->read_some(std::span(bytes.get(), kCopyBytes), n);
    if (ended && !is_closed_by_peer(ended)) co_return link->close();
    if (ended) break;
    note_traffic(link->peer.id);
    co_await asio::async_write(link->inside, asio::buffer(bytes.get(), n), all_at_once,
                               into(error));
  }
  // If the process has ended, its last bytes may still be on their way out.
  if (error) co_await link->outside->drain();
  link->inside.shutdown(Socket::shutdown_send, error);
  link->deadline.set(context_.options.link_timeout);
}

void Relay::note_traffic(HostId from) {
  const auto now = Steady::now();
  const auto [told_at, is_first] = traffic_told_at_.try_emplace(from, now);
  if (!is_first && now - told_at->second < kTrafficPause) return;
  told_at->second = now;
  if (context_.options.on_traffic) context_.options.on_traffic(from);
}

void Relay::follow_routes() {
  standbys_.follow_routes();
  std::erase_if(links_, [&](const auto& entry) {
    const LinkPtr link = entry.second.lock();
    if (link && !allows(*link)) link->close();
    return !link || link->is_closed;
  });
  std::erase_if(traffic_told_at_,
                [&](const auto& entry) { return context_.routes.find(entry.first) == nullptr; });
}

void Relay::finish() {
  is_finishing_ = true;
  standbys_.close_all();
  for (const auto& [ends, each] : links_) {
    if (const LinkPtr link = each.lock(); link && !link->stands) link->close();
  }
}

}  // namespace paceline::net
