#pragma once

#include <cstddef>
#include <functional>
#include <span>

#include <boost/asio/buffer.hpp>
#include <boost/asio/generic/stream_protocol.hpp>

#include "paceline/base/result.h"
#include "paceline/net/asio.h"
#include "paceline/os/socket.h"

namespace paceline::net {

using Socket = asio::generic::stream_protocol::socket;  // TCP or Unix

// A stream carries the bytes of one link. One read and one write may be pending at a time. It calls
// their handlers on the loop, and never inside a call.
class Stream {
 public:
  using IoDone = std::function<void(const ErrorCode&, std::size_t)>;

  virtual ~Stream() = default;

  virtual void read_some(std::span<std::byte> space, IoDone done) = 0;
  // The buffers and their bytes must stay valid until `done` is called. The next write must begin
  // with the bytes that this one has left.
  virtual void write_some(std::span<const asio::const_buffer> buffers, IoDone done) = 0;
  // The peer sees the end of the stream once it has read what was written.
  virtual void end_writing() = 0;
  // Ends all pending operations with an error. It also ends the link for forked processes.
  virtual void close() = 0;
};

// A transfer without bytes is the end of the stream.
ErrorCode error_of_transfer(const os::Transferred& result);
// Describes why a stream ended. The text follows the peer's name: "closed the connection".
Error stream_error(const ErrorCode& error);

}  // namespace paceline::net
