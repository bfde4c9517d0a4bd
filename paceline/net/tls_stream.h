#pragma once

#include <atomic>
#include <cstddef>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string_view>

#include <boost/asio/posix/stream_descriptor.hpp>
#include <boost/asio/thread_pool.hpp>

#include "paceline/net/duplex_tls.h"
#include "paceline/net/stream.h"
#include "paceline/os/fd.h"

namespace paceline::net {

// The stream of a link to another host: a TCP socket that the gateway has handed over (handover.h).
//
// The loop moves small messages itself, which saves two thread switches. Each direction gets a
// thread with its first large transfer, so the bandwidth of a host grows with its cores. Such a
// thread works only while an operation is pending. So a frozen loop still stops the link.
//
// The Unix socket to the gateway stays open. If the gateway closes it, the link is cut off. The
// stream writes a byte to it when data has arrived, because that shows the other host to be alive.
class TlsStream final : public Stream, public std::enable_shared_from_this<TlsStream> {
 public:
  TlsStream(Socket gateway, os::Fd tcp, const TlsSetup& setup, DuplexTls::Side side,
            std::string_view secret);
  ~TlsStream() override { close(); }
  TlsStream(const TlsStream&) = delete;
  TlsStream& operator=(const TlsStream&) = delete;

  // Makes the TLS handshake. Read and write only after it has succeeded.
  void open(IoDone done);

  // A large space is for one payload. The read waits a moment for all of its bytes.
  void read_some(std::span<std::byte> space, IoDone done) override;
  void write_some(std::span<const asio::const_buffer> buffers, IoDone done) override;
  void end_writing() override;
  // Waits for the threads, which stop within one call of DuplexTls.
  void close() override;

 private:
  using Moved = DuplexTls::Moved;
  using Thread = std::optional<asio::thread_pool>;

  void shake_hands(IoDone done);
  void when_readable(std::function<void()> task);
  void stop_watching();
  void run_on(Thread& thread, std::function<Moved()> transfer, IoDone done);
  Moved read_on_thread(std::span<std::byte> space);
  Moved write_on_thread(std::span<const asio::const_buffer> buffers);
  void set_low_water(std::size_t bytes);
  void report_traffic();
  void complete(Moved moved, IoDone done);
  ErrorCode cause_of(const ErrorCode& error);

  const Socket::executor_type loop_;
  Socket gateway_;
  const int gateway_file_;  // For the threads.
  os::Fd tcp_;
  // Borrows tcp_ while the loop reads. Otherwise each packet for the thread would wake the loop.
  asio::posix::stream_descriptor watch_;
  DuplexTls tls_;
  std::atomic<bool> is_cut_off_ = false;
  char from_gateway_ = 0;

  // Only the pending read uses these two.
  std::size_t low_water_ = 1;
  std::chrono::steady_clock::time_point reported_at_;

  Thread reader_;
  Thread writer_;
};

}  // namespace paceline::net
