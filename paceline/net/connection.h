#pragma once

#include <algorithm>
#include <array>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include <boost/asio/buffer.hpp>
#include <boost/asio/steady_timer.hpp>

#include "paceline/base/bytes.h"
#include "paceline/base/ids.h"
#include "paceline/base/result.h"
#include "paceline/base/time.h"
#include "paceline/net/buckets.h"
#include "paceline/net/transport.h"
#include "paceline/net/unix_stream.h"
#include "paceline/protocol/frame.h"
#include "paceline/protocol/handshake.h"
#include "paceline/protocol/payload_limit.h"

namespace paceline::net {

// The loop's thread owns a connection. A pending completion keeps the connection alive.
//
//   Authenticating (handshake) -> Up -> Leaving (drains) -> Closed
class Connection : public std::enable_shared_from_this<Connection> {
 public:
  class Owner {
   public:
    virtual ~Owner() = default;
    virtual void on_authenticated(Connection& connection) = 0;
    // `arrival` is the time from the frame's first byte to its last one, or 0 within a host.
    virtual void on_frame(Connection& connection, protocol::Frame frame, Duration arrival) = 0;
    // The connection broke, by itself or by break_later(). abandon() prevents this call.
    virtual void on_closed(Connection& connection, const Error& why) = 0;
  };
  struct Setup {
    const protocol::Limits& limits;
    const protocol::ModelSize& model;
    BufferPool& pool;
    Counters& counters;
    Duration handshake_timeout;
    Duration leave_timeout;
  };

  // The id is unique in the transport, and grows. `is_outgoing` means that this side dialed.
  Connection(std::uint64_t id, Owner& owner, const Setup& setup, Socket socket,
             protocol::Handshake handshake, bool is_outgoing);

  void start();

  std::uint64_t id() const { return id_; }
  bool is_outgoing() const { return is_outgoing_; }
  bool up() const { return state_ == State::Up; }
  // Returns null unless the connection is writing its last frames.
  const Error* leaving_because() const {
    return state_ == State::Leaving ? &leaving_because_ : nullptr;
  }
  // Returns who the other side claims to be. The claim is proven once the connection is up.
  NodeId peer() const { return peer_; }

  // Sends a frame's header and head, and then its payload or the handle from share().
  void send(std::string head, Payload payload, os::Fd handle = {});
  // Returns a handle to the payload's shared memory, or a closed one if the peer needs a copy.
  os::Fd share(const Payload& payload);
  bool is_local() const { return local_.carries_handles(); }
  BucketSender& buckets_out() { return buckets_out_; }
  BucketReceiver& buckets_in() { return buckets_in_; }
  std::size_t queued_messages() const { return outbox_.size(); }
  std::size_t queued_bytes() const { return queued_bytes_; }
  // Leaves out the message that is being written, which may have any size.
  std::size_t waiting_bytes() const {
    if (outbox_.empty()) return 0;
    const std::size_t first = outbox_.front().head.size() + size_of(outbox_.front().payload);
    return queued_bytes_ - std::min(queued_bytes_, first);
  }

  // Tells the peer why we cannot decode its frame, and closes the connection.
  void refuse(const std::string& what);
  // Writes the queued frames and then closes. It delivers no more frames.
  void leave(Error why);
  // Closes at once, and tells the owner later from the loop.
  void break_later(const Error& why);
  // Closes at once, and never calls the owner again.
  void abandon();
  // Breaks the connection if it had bytes to move and moved none since `limit`.
  void check_progress(std::chrono::steady_clock::time_point limit);

 private:
  enum class State { Authenticating, Up, Leaving, Closed };
  struct Outgoing {
    std::string head;
    Payload payload;
    os::Fd handle;
  };

  Stream& stream() { return remote_ ? *remote_ : local_; }
  void take_over();
  void read_next();
  void on_read(const ErrorCode& error, std::size_t n);
  void on_handshake_bytes(std::span<const std::byte> bytes);
  void become_up();
  void take_frames();
  void write_next();
  void on_written(const ErrorCode& error, std::size_t n);
  void drop_written(std::size_t n);
  void close(const Error& why);
  void shut();
  void set_deadline(Duration timeout, Error why);
  std::span<std::byte> space();

  std::uint64_t id_;
  Owner* owner_;  // Null after abandon().
  Setup setup_;
  UnixStream local_;
  std::shared_ptr<Stream> remote_;  // Replaces local_ if the peer is on another host.
  std::optional<protocol::Handshake> handshake_;
  bool is_outgoing_;
  NodeId peer_;
  State state_ = State::Authenticating;
  asio::steady_timer deadline_;
  Error leaving_because_;

  // Buffer for the handshake, and the bytes that arrive while the connection closes.
  std::array<std::byte, 128> small_;
  std::optional<protocol::FrameReader> reader_;  // Null until the connection is up.
  BucketSender buckets_out_;
  BucketReceiver buckets_in_;

  std::deque<Outgoing> outbox_;
  std::size_t queued_bytes_ = 0;
  std::size_t unread_shared_ = 0;  // Bytes shared since the peer was last seen to read.
  std::size_t front_written_ = 0;  // Bytes of outbox_.front() already written.
  bool writing_ = false;
  std::vector<asio::const_buffer> gathered_;
  std::chrono::steady_clock::time_point read_at_;
  std::chrono::steady_clock::time_point frame_began_at_;
  std::chrono::steady_clock::time_point
      written_at_;  // Also reset when the outbox stops being empty.
};

}  // namespace paceline::net
