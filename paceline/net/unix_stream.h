#pragma once

#include <array>
#include <cstddef>
#include <deque>
#include <functional>
#include <span>
#include <utility>

#include "paceline/base/result.h"
#include "paceline/net/handover.h"
#include "paceline/net/stream.h"
#include "paceline/os/fd.h"
#include "paceline/os/socket.h"

namespace paceline::net {

// Each link begins with a Unix socket. Its other end is a process of this host, or the gateway.
//
// Each process sends a test descriptor with its first bytes. If the peer's descriptor arrives, this
// link can carry handles to shared memory.
class UnixStream final : public Stream {
 public:
  explicit UnixStream(Socket socket) : socket_(std::move(socket)) {}

  // Waits for the first bytes or an error, and leaves them to the next call.
  void await_first_bytes(std::function<void(bool is_handover)> done);
  // Returns the gateway's message, and the TCP socket that came with it.
  Result<std::pair<Handover, os::Fd>> take_handover();

  void read_some(std::span<std::byte> space, IoDone done) override;
  void write_some(std::span<const asio::const_buffer> buffers, IoDone done) override;
  void end_writing() override;
  void close() override;
  Socket& socket() { return socket_; }

  bool carries_handles() const { return carries_handles_; }
  bool is_peer_reading();  // It has read all but the last few writes.
  void attach(os::Fd handle) { outgoing_ = std::move(handle); }  // It goes with the next write.
  // Returns the oldest handle that the peer has sent, or a closed one if there is none.
  os::Fd take_handle();

 private:
  template <typename Call>
  void attempt(Socket::wait_type ready, Call call, IoDone done);
  void complete(const os::Transferred& result, IoDone done);
  os::Transferred receive(std::span<std::byte> space);
  os::Transferred send(std::span<const asio::const_buffer> buffers);

  Socket socket_;
  std::array<char, Handover::kMagic.size()> magic_{};
  bool has_written_ = false;
  bool has_read_ = false;
  bool carries_handles_ = false;
  os::Fd outgoing_;
  std::deque<os::Fd> handles_;
};

}  // namespace paceline::net
