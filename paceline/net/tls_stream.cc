#include "paceline/net/tls_stream.h"

#include <algorithm>
#include <array>
#include <chrono>
#include <utility>

#include <boost/asio/post.hpp>
#include <boost/asio/ssl/error.hpp>

#include "paceline/os/socket.h"

namespace paceline::net {
namespace {

// Largest transfer that the loop makes itself. It takes about as long as two thread switches.
constexpr std::size_t kMaxLoopBytes = 64U << 10U;
// Largest TLS record with its header (RFC 8446, 5.2).
constexpr std::size_t kMaxRecordBytes = (16U << 10U) + 256 + 5;
constexpr auto kReportPause = std::chrono::milliseconds(100);

// A thread reports to the loop after each slice of a transfer. The loop then sees the progress, and
// can evict the written pages of a mapped file.
class Slice {
 public:
  static constexpr std::size_t kMaxBytes = 8U << 20U;
  static constexpr auto kMaxTime = std::chrono::milliseconds(20);

  explicit Slice(std::size_t size) : size_(std::min(size, kMaxBytes)) {}

  // Adds the result of one call, and returns true if the slice is over.
  bool ends_with(const DuplexTls::Moved& moved) {
    bytes_ += moved.bytes;
    if (moved.error != asio::error::would_block) error_ = moved.error;
    return error_ || bytes_ >= size_ || (bytes_ > 0 && std::chrono::steady_clock::now() >= end_);
  }
  std::size_t bytes() const { return bytes_; }
  // After some bytes, the next operation gets the error again.
  DuplexTls::Moved result() const { return {bytes_ > 0 ? ErrorCode() : error_, bytes_}; }

 private:
  std::size_t size_;
  std::chrono::steady_clock::time_point end_ = std::chrono::steady_clock::now() + kMaxTime;
  std::size_t bytes_ = 0;
  ErrorCode error_;
};

}  // namespace

TlsStream::TlsStream(Socket gateway, os::Fd tcp, const TlsSetup& setup, DuplexTls::Side side,
                     std::string_view secret)
    : loop_(gateway.get_executor()),
      gateway_(std::move(gateway)),
      gateway_file_(gateway_.native_handle()),
      tcp_(std::move(tcp)),
      watch_(loop_),
      tls_(tcp_.get(), setup, side, secret) {}

void TlsStream::open(IoDone done) {
  // The gateway sends nothing more, so this read ends when the gateway closes the socket.
  gateway_.async_read_some(asio::buffer(&from_gateway_, 1),
                           [self = shared_from_this()](const ErrorCode&, std::size_t) {
                             self->is_cut_off_ = true;
                             self->stop_watching();
                           });
  shake_hands(std::move(done));
}

void TlsStream::shake_hands(IoDone done) {
  const ErrorCode error = is_cut_off_ ? asio::error::connection_aborted : tls_.shake_hands();
  if (error != asio::error::would_block) return complete({error}, std::move(done));
  when_readable([this, done = std::move(done)]() mutable { shake_hands(std::move(done)); });
}

// ---- on the loop ----

// The task may also run early. It always runs once the link is cut off.
void TlsStream::when_readable(std::function<void()> task) {
  ErrorCode error;
  if (!watch_.is_open()) watch_.assign(tcp_.get(), error);
  if (error) is_cut_off_ = true;
  watch_.async_wait(
      asio::posix::stream_descriptor::wait_read,
      [self = shared_from_this(), task = std::move(task)](const ErrorCode&) { task(); });
}

void TlsStream::stop_watching() {
  if (watch_.is_open()) watch_.release();
}

void TlsStream::read_some(std::span<std::byte> space, IoDone done) {
  if (is_cut_off_) return complete({asio::error::connection_aborted}, std::move(done));
  if (space.size() > kMaxLoopBytes) {
    stop_watching();
    return run_on(
        reader_, [this, space] { return read_on_thread(space); }, std::move(done));
  }
  set_low_water(1);
  const Moved moved = tls_.read(space);
  if (moved.bytes > 0) report_traffic();
  if (moved.error != asio::error::would_block) return complete(moved, std::move(done));
  when_readable(
      [this, space, done = std::move(done)]() mutable { read_some(space, std::move(done)); });
}

void TlsStream::write_some(std::span<const asio::const_buffer> buffers, IoDone done) {
  if (is_cut_off_) return complete({asio::error::connection_aborted}, std::move(done));
  if (asio::buffer_size(buffers) <= kMaxLoopBytes) {
    const Moved moved = tls_.write(buffers, 0);
    if (moved.error != asio::error::would_block) return complete(moved, std::move(done));
  }
  run_on(
      writer_, [this, buffers] { return write_on_thread(buffers); }, std::move(done));
}

void TlsStream::run_on(Thread& thread, std::function<Moved()> transfer, IoDone done) {
  try {
    if (!thread) thread.emplace(1);
  } catch (const boost::system::system_error& refusal) {
    return asio::post(loop_, [done = std::move(done), error = refusal.code()] { done(error, 0); });
  }
  asio::post(*thread, [this, transfer = std::move(transfer), done = std::move(done)]() mutable {
    complete(transfer(), std::exchange(done, nullptr));
  });
}

void TlsStream::end_writing() { os::end_writing(tcp_.get()); }

// The gateway keeps the TCP socket open until the peer has our last bytes.
void TlsStream::close() {
  if (!tcp_.is_open()) return;
  is_cut_off_ = true;
  os::end_connection(gateway_file_);  // This wakes the threads.
  if (reader_) reader_->join();
  if (writer_) writer_->join();
  end_writing();
  stop_watching();
  tcp_.reset();
  ErrorCode ignored;
  gateway_.close(ignored);
}

// ---- on the threads ----

TlsStream::Moved TlsStream::read_on_thread(std::span<std::byte> space) {
  Slice slice(space.size());
  while (!is_cut_off_) {
    const Moved moved = tls_.read(space.subspan(slice.bytes()));
    if (moved.bytes > 0) report_traffic();
    if (slice.ends_with(moved)) return slice.result();
    if (!moved.error) continue;
    // On a slow link, waking up for each packet would cost more than the cipher. The session may
    // hold a part of one record, which the kernel need not deliver again.
    const std::size_t missing = space.size() - slice.bytes();
    set_low_water(missing > TlsSession::kMaxPlainBytes + kMaxRecordBytes
                      ? TlsSession::kMaxPlainBytes
                      : std::max(missing, kMaxRecordBytes + 1) - kMaxRecordBytes);
    if (!os::await_socket(tcp_.get(), os::Ready::ToRead, gateway_file_, Slice::kMaxTime)) break;
  }
  return {asio::error::connection_aborted};
}

TlsStream::Moved TlsStream::write_on_thread(std::span<const asio::const_buffer> buffers) {
  Slice slice(asio::buffer_size(buffers));
  while (!is_cut_off_) {
    const Moved moved = tls_.write(buffers, slice.bytes());
    if (slice.ends_with(moved)) return slice.result();
    if (!moved.error) continue;
    if (!os::await_socket(tcp_.get(), os::Ready::ToWrite, gateway_file_, Slice::kMaxTime)) break;
  }
  return {asio::error::connection_aborted};
}

// ---- on either ----

void TlsStream::set_low_water(std::size_t bytes) {
  if (std::exchange(low_water_, bytes) != bytes) os::set_low_water(tcp_.get(), bytes);
}

void TlsStream::report_traffic() {
  const auto now = std::chrono::steady_clock::now();
  if (now < reported_at_ + kReportPause) return;
  reported_at_ = now;
  os::send_some(gateway_file_, std::array<std::byte, 1>{});
}

void TlsStream::complete(Moved moved, IoDone done) {
  if (moved.error) moved.error = cause_of(moved.error);
  asio::post(loop_, [moved, done = std::move(done)] { done(moved.error, moved.bytes); });
}

// The kernel reports a timeout to only one direction, and the other one sees the end of the stream.
// So does a process whose gateway has cut the link. Neither means that the peer has closed it.
ErrorCode TlsStream::cause_of(const ErrorCode& error) {
  if (error.category() == asio::error::get_ssl_category()) return error;
  const bool has_ended = error == asio::error::eof || error == asio::error::connection_reset ||
                         error == asio::error::broken_pipe;
  if (is_cut_off_ || !has_ended || !os::is_read_by_peer(gateway_file_)) {
    is_cut_off_ = true;
    return asio::error::connection_aborted;
  }
  return asio::error::eof;
}

}  // namespace paceline::net
