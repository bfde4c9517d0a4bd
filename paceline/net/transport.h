#pragma once

#include <atomic>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>

#include "paceline/base/bytes.h"
#include "paceline/base/ids.h"
#include "paceline/base/result.h"
#include "paceline/base/time.h"
#include "paceline/net/event_loop.h"
#include "paceline/protocol/handshake.h"
#include "paceline/protocol/messages.h"

// Roles send messages to nodes. Sockets carry bytes, break at any point, and do not say which node
// has connected. The transport frames the messages, makes each peer prove the job's secret, and
// dials again after a break. It turns every trouble of a link, such as a stalled peer or a full
// queue, into one event: the link is down. Otherwise each role would need a recovery for each kind.
namespace paceline::net {

struct TransportOptions {
  NodeId self;
  std::string job;  // The transport refuses a process of another job.
  protocol::Secret secret{};
  // The folder in which the processes of this host listen (gateway.h). See connect().
  std::string sockets = {};
  protocol::Limits limits = {};

  // Time without progress after which a link with pending bytes breaks.
  Duration link_timeout = std::chrono::seconds(15);
  // Time limit for reaching the peer, and again for the proof of the secret.
  Duration handshake_timeout = std::chrono::seconds(5);
  // The pause between two attempts to reach a peer grows from retry_first up to retry_last.
  Duration retry_first = std::chrono::milliseconds(50);
  Duration retry_last = std::chrono::seconds(2);
  // Maximum number of accepted connections that are not yet authenticated. A further one closes the
  // oldest, so that a flood neither takes memory nor keeps a peer out.
  std::size_t max_unauthenticated = 256;
  // A link breaks when its queue reaches either limit, but a single message may be larger. The
  // roles repeat what was lost.
  std::size_t max_queued_messages = 1U << 14U;
  std::size_t max_queued_bytes = std::size_t{4} << 30U;
};

enum class LogLevel : std::uint8_t { Debug, Info, Warning, Error };

// Handlers run on the loop's thread, never inside a call of Transport. They must not destroy it.
struct Handlers {
  // `arrival` is the time from the message's first byte to its last one, or 0 within a host.
  std::function<void(NodeId from, protocol::Message message, Payload payload, Duration arrival)>
      on_message;
  std::function<void(NodeId peer)> on_up;
  // `refused` means that a message could not be decoded or was too large. The same message would
  // break the next link too.
  std::function<void(NodeId peer, const std::string& why, bool refused)> on_down;
  std::function<void(LogLevel level, const std::string& text)> on_log;
};

// The counters start when the transport is made. Any thread may read them.
struct Counters {
  // Incoming connections that did not prove the secret.
  std::atomic<std::uint64_t> unauthenticated = 0;
  std::atomic<std::uint64_t> links = 0;  // Authenticated connections.
  std::atomic<std::uint64_t> bytes_in = 0;
  std::atomic<std::uint64_t> bytes_out = 0;
  std::atomic<std::uint64_t> payload_bytes_in = 0;
  std::atomic<std::uint64_t> payload_bytes_out = 0;
};

// The transport keeps authenticated links to the other processes of the run. README.md has the
// contract. Only the loop's thread may call it while the loop runs, except for counters().
class Transport {
 public:
  // The loop and the pool outlive it.
  Transport(EventLoop& loop, TransportOptions options, BufferPool& pool, Handlers handlers);
  // Closes everything at once, and calls no more handlers.
  ~Transport();
  Transport(const Transport&) = delete;
  Transport& operator=(const Transport&) = delete;

  // Lets peers connect at "unix:path", and returns that address. It replaces an older socket at
  // that path. Call it once.
  Result<std::string> listen(const std::string& address);

  // Dials the peer, and keeps the link up until disconnect(). A new address replaces the old one.
  // It returns InvalidArgument for a malformed address. With `sockets`, the address does not count:
  // the transport dials the peer's socket in that folder, and the gateway if nobody listens there.
  Status connect(NodeId peer, const std::string& address);

  // Writes the queued messages and closes the link, without on_down. The transport stops dialing,
  // but the peer may still connect by itself.
  void disconnect(NodeId peer);

  // Sends in order if there is a link, and drops the message otherwise. It does not copy the
  // payload.
  void send(NodeId peer, const protocol::Message& message, Payload payload = nullptr);
  // The payload of a later Push is final from byte `offset` on, so those bytes may leave now
  // (buckets.h). A peer on this host gets shared memory instead.
  void send_ahead(NodeId peer, const Payload& payload, std::size_t offset);

  bool linked(NodeId peer) const;

  // Calls `done` when the kernel has everything that was sent, or at the deadline.
  void flush(Duration deadline, std::function<void()> done);

  // Any thread may call this.
  const Counters& counters() const;

 private:
  class Impl;
  std::shared_ptr<Impl> impl_;
};

}  // namespace paceline::net
