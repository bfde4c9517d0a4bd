#pragma once

#include <cstddef>
#include <deque>
#include <functional>
#include <span>
#include <utility>

#include <boost/asio/buffer.hpp>
#include <boost/asio/generic/stream_protocol.hpp>

#include "paceline/base/bytes.h"
#include "paceline/base/result.h"
#include "paceline/net/asio.h"
#include "paceline/os/fd.h"
#include "paceline/os/socket.h"

namespace paceline::net {

using Socket = asio::generic::stream_protocol::socket;  // TCP or Unix

// A stream is a connected Unix socket. It never calls a handler inside a call.
//
// Each side sends a test descriptor with its first bytes. If the peer's descriptor arrives, this
// link can carry handles to shared memory. A gateway relays only the bytes.
class Stream {
 public:
  using IoDone = std::function<void(const ErrorCode&, std::size_t)>;

  explicit Stream(Socket socket) : socket_(std::move(socket)) {}

  void read_some(std::span<std::byte> space, IoDone done);
  // The buffers and their bytes must stay valid until `done` is called.
  void write_some(std::span<const asio::const_buffer> buffers, IoDone done);
  Socket& socket() { return socket_; }

  bool carries_handles() const { return carries_handles_; }
  // Returns true if a handle to the buffer's shared memory goes to the peer with the next write.
  bool share(const Buffer& buffer);
  // Returns the oldest handle that the peer has sent, or a closed one if there is none.
  os::Fd take_handle();

  // Ends all pending operations with an error.
  void close();
  // The peer sees the end of the stream once it has read what was written.
  void end_writing();

 private:
  template <typename Call>
  void attempt(Socket::wait_type ready, Call call, IoDone done);
  void complete(const os::Transferred& result, IoDone done);
  bool is_cut_off();
  os::Transferred receive(std::span<std::byte> space);
  os::Transferred send(std::span<const asio::const_buffer> buffers);

  Socket socket_;
  bool has_written_ = false;
  bool has_read_ = false;
  bool carries_handles_ = false;
  os::Fd outgoing_;  // Handle that goes with the next write.
  std::deque<os::Fd> handles_;
};

// Describes why a stream ended. The text follows the peer's name: "closed the connection".
Error stream_error(const ErrorCode& error);

}  // namespace paceline::net
