#include "paceline/net/stream.h"

#include <algorithm>
#include <utility>
#include <vector>

#include <boost/asio/error.hpp>
#include <boost/asio/post.hpp>
#include <boost/asio/ssl/error.hpp>

#include "paceline/base/text.h"
#include "paceline/net/pool.h"
#include "paceline/os/file.h"
#include "paceline/os/socket.h"

namespace paceline::net {
namespace {

constexpr std::size_t kMaxUnread = 4096;  // Bytes of the kernel's memory: about five writes.
constexpr std::size_t kMaxHandles = 4;    // Handles that may arrive before their frames.

}  // namespace

void Stream::read_some(std::span<std::byte> space, IoDone done) {
  attempt(
      Socket::wait_read, [this, space] { return receive(space); }, std::move(done));
}

void Stream::write_some(std::span<const asio::const_buffer> buffers, IoDone done) {
  if (!std::exchange(has_written_, true)) {
    outgoing_ = os::open_to_read("/dev/null");
    const os::Transferred sent = send(buffers);
    outgoing_.reset();  // If the system refuses the descriptor, the bytes go alone.
    if (sent.bytes > 0) return complete(sent, std::move(done));
  }
  if (!outgoing_.is_open()) return socket_.async_write_some(buffers, std::move(done));
  attempt(
      Socket::wait_write, [this, buffers] { return send(buffers); }, std::move(done));
}

// A peer that does not read gets copies, because the bounds of the queue count only those.
bool Stream::share(const Buffer& buffer) {
  if (!carries_handles_ || outgoing_.is_open()) return false;
  os::Fd handle = Pool::share(buffer);
  if (!handle.is_open()) return false;
  const auto unread = os::unread_by_peer(socket().native_handle());
  if (!unread || *unread > kMaxUnread) return false;
  outgoing_ = std::move(handle);
  return true;
}

os::Fd Stream::take_handle() {
  if (handles_.empty()) return {};
  os::Fd handle = std::move(handles_.front());
  handles_.pop_front();
  return handle;
}

// Asio cannot pass descriptors. `call` makes a system call that does not block.
template <typename Call>
void Stream::attempt(Socket::wait_type ready, Call call, IoDone done) {
  const os::Transferred result = call();
  if (result.error == std::errc::operation_would_block || result.error == std::errc::interrupted) {
    return socket().async_wait(
        ready, [this, ready, call, done = std::move(done)](const ErrorCode& error) mutable {
          if (error) return done(error, 0);
          attempt(ready, call, std::move(done));
        });
  }
  complete(result, std::move(done));
}

void Stream::complete(const os::Transferred& result, IoDone done) {
  ErrorCode error(result.error.value(), boost::system::system_category());  // An errno, or 0.
  if (!error && result.bytes == 0) error = asio::error::eof;
  asio::post(socket().get_executor(),
             [done = std::move(done), error, n = result.bytes] { done(error, n); });
}

// A gateway ends only its own writing if the peer has closed. It closes both directions if it has
// lost the other host or the route.
bool Stream::is_cut_off() {
  return has_read_ && !carries_handles_ && !os::is_read_by_peer(socket().native_handle());
}

os::Transferred Stream::receive(std::span<std::byte> space) {
  const os::Transferred got = os::receive_with_file(socket().native_handle(), space);
  if (got.error) return got;
  if (got.bytes == 0 && is_cut_off()) return {std::make_error_code(std::errc::connection_aborted)};
  if (got.bytes == 0) return got;
  os::Fd file(got.file.value_or(-1));
  if (!std::exchange(has_read_, true)) {
    carries_handles_ = file.is_open();
  } else if (got.file) {
    // A descriptor that the kernel had to drop keeps its position, so no frame gets a wrong one.
    handles_.push_back(std::move(file));
  }
  if (handles_.size() > kMaxHandles) return {std::make_error_code(std::errc::protocol_error)};
  return {.bytes = got.bytes};
}

os::Transferred Stream::send(std::span<const asio::const_buffer> buffers) {
  std::vector<std::span<const std::byte>> parts;
  for (const asio::const_buffer& buffer : buffers) {
    parts.emplace_back(static_cast<const std::byte*>(buffer.data()), buffer.size());
  }
  const os::Transferred sent = os::send_with_file(socket().native_handle(), parts, outgoing_.get());
  if (sent.bytes > 0) outgoing_.reset();
  return sent;
}

void Stream::close() {
  ErrorCode ignored;
  socket().close(ignored);
}

void Stream::end_writing() {
  ErrorCode ignored;
  socket().shutdown(Socket::shutdown_send, ignored);
}

Error stream_error(const ErrorCode& error) {
  if (error == asio::error::eof) {
    return {Code::Unavailable, "closed the connection"};
  }
  if (error == asio::error::connection_aborted) {
    return {Code::Unavailable, "is cut off: its machine is silent, or the run has moved on"};
  }
  if (error == asio::error::timed_out) {
    return {Code::Unavailable, "did not answer for too long"};
  }
  if (error.category() == asio::error::get_ssl_category()) {
    return {Code::Refused, cat("TLS failed: ", error.message())};
  }
  std::string text = error.message();
  std::transform(text.begin(), text.begin() + 1, text.begin(),
                 [](char c) { return c >= 'A' && c <= 'Z' ? static_cast<char>(c + 32) : c; });
  return {Code::Unavailable, std::move(text)};
}

}  // namespace paceline::net
