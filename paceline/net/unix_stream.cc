#include "paceline/net/unix_stream.h"

#include <utility>
#include <vector>

#include <boost/asio/error.hpp>
#include <boost/asio/post.hpp>

#include "paceline/os/file.h"
#include "paceline/os/socket.h"

namespace paceline::net {
namespace {

constexpr std::size_t kMaxUnread = 4096;  // Bytes of the kernel's memory: about five writes.
constexpr std::size_t kMaxHandles = 4;    // Handles that may arrive before their frames.

}  // namespace

void UnixStream::await_first_bytes(std::function<void(bool is_handover)> done) {
  socket_.async_receive(asio::buffer(magic_), Socket::message_peek,
                        [this, done = std::move(done)](const ErrorCode&, std::size_t n) {
                          done(std::string_view(magic_.data(), n) == Handover::kMagic);
                        });
}

Result<std::pair<Handover, os::Fd>> UnixStream::take_handover() {
  std::string bytes(Handover::kBytes, '\0');
  const os::Transferred got =
      os::receive_with_file(socket_.native_handle(), std::as_writable_bytes(std::span(bytes)));
  os::Fd tcp(got.file.value_or(-1));
  bytes.resize(got.bytes);
  std::optional<Handover> handover = decode_handover(bytes);
  if (handover && tcp.is_open()) return std::pair(std::move(*handover), std::move(tcp));
  return fail(Code::Refused, "is on another host, and the gateway could not pass its connection",
              "is `ulimit -n` too low?");
}

void UnixStream::read_some(std::span<std::byte> space, IoDone done) {
  attempt(
      Socket::wait_read, [this, space] { return receive(space); }, std::move(done));
}

void UnixStream::write_some(std::span<const asio::const_buffer> buffers, IoDone done) {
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

bool UnixStream::is_peer_reading() {
  const auto unread = os::unread_by_peer(socket().native_handle());
  return unread && *unread <= kMaxUnread;
}

os::Fd UnixStream::take_handle() {
  if (handles_.empty()) return {};
  os::Fd handle = std::move(handles_.front());
  handles_.pop_front();
  return handle;
}

// Asio cannot pass descriptors. `call` makes a system call that does not block.
template <typename Call>
void UnixStream::attempt(Socket::wait_type ready, Call call, IoDone done) {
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

void UnixStream::complete(const os::Transferred& result, IoDone done) {
  asio::post(socket().get_executor(), [done = std::move(done), error = error_of_transfer(result),
                                       n = result.bytes] { done(error, n); });
}

os::Transferred UnixStream::receive(std::span<std::byte> space) {
  const os::Transferred got = os::receive_with_file(socket().native_handle(), space);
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

os::Transferred UnixStream::send(std::span<const asio::const_buffer> buffers) {
  std::vector<std::span<const std::byte>> parts;
  for (const asio::const_buffer& buffer : buffers) {
    parts.emplace_back(static_cast<const std::byte*>(buffer.data()), buffer.size());
  }
  const os::Transferred sent = os::send_with_file(socket().native_handle(), parts, outgoing_.get());
  if (sent.bytes > 0) outgoing_.reset();
  return sent;
}

void UnixStream::close() {
  ErrorCode ignored;
  socket().shutdown(Socket::shutdown_both, ignored);
  socket().close(ignored);
}

void UnixStream::end_writing() {
  ErrorCode ignored;
  socket().shutdown(Socket::shutdown_send, ignored);
}

}  // namespace paceline::net
