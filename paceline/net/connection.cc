#include "paceline/net/connection.h"

#include <algorithm>
#include <utility>

#include <boost/asio/post.hpp>

#include "paceline/base/text.h"
#include "paceline/net/pool.h"
#include "paceline/net/tls_stream.h"
#include "paceline/os/peer_memory.h"

namespace paceline::net {
namespace {

using Clock = std::chrono::steady_clock;
constexpr std::size_t kMaxBuffers = 64;  // Limit for one writev.

}  // namespace

Connection::Connection(std::uint64_t id, Owner& owner, const Setup& setup, Socket socket,
                       protocol::Handshake handshake, bool is_outgoing)
    : id_(id),
      owner_(&owner),
      setup_(setup),
      local_(std::move(socket)),
      handshake_(std::move(handshake)),
      is_outgoing_(is_outgoing),
      peer_(handshake_->peer()),
      deadline_(local_.socket().get_executor()),
      read_at_(Clock::now()),
      written_at_(read_at_) {}

void Connection::start() {
  set_deadline(setup_.handshake_timeout,
               {Code::DeadlineExceeded, "did not prove the job's secret in time"});
  if (std::string hello = handshake_->begin(); !hello.empty()) send(std::move(hello), nullptr);
  local_.await_first_bytes([self = shared_from_this()](bool is_handover) {
    if (self->state_ != State::Closed) is_handover ? self->take_over() : self->read_next();
  });
}

// The acceptor takes the hello from its own gateway, so the other host cannot change the names that
// the gateway has checked. The acceptor also gets the socket first, so it is the client of TLS.
void Connection::take_over() {
  auto taken = local_.take_handover();
  if (!taken) return close(taken.error());
  const auto tls = make_tls_setup(nullptr);
  if (!tls) return close(tls.error());
  auto& [handover, tcp] = *taken;
  const auto remote = std::make_shared<TlsStream>(
      std::move(local_.socket()), std::move(tcp), *tls,
      is_outgoing_ ? DuplexTls::Side::Server : DuplexTls::Side::Client, handover.secret);
  remote_ = remote;
  const std::string hello = is_outgoing_ ? "" : handover.hello;
  remote->open([self = shared_from_this(), hello](const ErrorCode& error, std::size_t) {
    std::ranges::copy(std::as_bytes(std::span(hello)), self->small_.begin());
    self->on_read(error, hello.size());
  });
}

void Connection::set_deadline(Duration timeout, Error why) {
  deadline_.expires_after(timeout);
  deadline_.async_wait(
      [self = shared_from_this(), why = std::move(why)](const ErrorCode& cancelled) {
        const bool late = Clock::now() >= self->deadline_.expiry();  // The deadline may have moved.
        if (!cancelled && late && self->state_ != State::Up) self->close(why);
      });
}

// ---- reading ----

std::span<std::byte> Connection::space() {
  if (state_ == State::Up) return reader_->space();
  if (state_ == State::Leaving) return small_;
  return std::span(small_).first(std::min(small_.size(), handshake_->wanted()));
}

void Connection::read_next() {
  stream().read_some(space(), [self = shared_from_this()](const ErrorCode& error, std::size_t n) {
    self->on_read(error, n);
  });
}

void Connection::on_read(const ErrorCode& error, std::size_t n) {
  if (state_ == State::Closed) return;
  if (error && state_ == State::Leaving) return close(leaving_because_);
  if (error) {
    Error why = stream_error(error);
    if (state_ == State::Authenticating && why.fix.empty()) {
      why.what += " before it proved the job's secret";
      why.fix = "is this the right address?";
    }
    return close(why);
  }
  read_at_ = Clock::now();
  setup_.counters.bytes_in += n;
  if (state_ == State::Authenticating) {
    on_handshake_bytes(std::span(small_).first(n));
  } else if (state_ == State::Up) {
    if (!reader_->mid_frame()) frame_began_at_ = read_at_;
    reader_->commit(n);
    take_frames();
  }
  if (state_ != State::Closed) read_next();
}

void Connection::on_handshake_bytes(std::span<const std::byte> bytes) {
  auto outcome = handshake_->receive(bytes);
  if (!outcome.send.empty()) send(std::move(outcome.send), nullptr);
  if (state_ == State::Closed) return;
  peer_ = handshake_->peer();
  if (outcome.error) return leave(std::move(*outcome.error));
  if (handshake_->done()) become_up();
}

void Connection::become_up() {
  state_ = State::Up;
  deadline_.cancel();
  handshake_.reset();
  reader_.emplace(setup_.limits, setup_.pool);
  ++setup_.counters.links;
  owner_->on_authenticated(*this);
}

void Connection::take_frames() {
  while (state_ == State::Up) {  // The receiver of a frame may close this connection.
    reader_->limit_to_model(setup_.model.floats());
    auto frame = reader_->next();
    if (!frame) return refuse(frame.error().what);
    if (!*frame) return;
    if ((*frame)->shared_bytes > 0) {
      auto payload = os::map_shared(local_.take_handle(), (*frame)->shared_bytes);
      if (!payload) return refuse(payload.error().what);
      (*frame)->payload = std::move(*payload);
    }
    setup_.counters.payload_bytes_in += size_of((*frame)->payload);
    const Duration arrival = read_at_ - std::exchange(frame_began_at_, read_at_);
    owner_->on_frame(*this, std::move(**frame), is_local() ? Duration{} : arrival);
  }
}

// ---- writing ----

void Connection::send(std::string head, Payload payload, os::Fd handle) {
  if (state_ == State::Closed || state_ == State::Leaving) return;
  if (outbox_.empty()) written_at_ = Clock::now();
  queued_bytes_ += head.size() + size_of(payload);
  outbox_.push_back({std::move(head), std::move(payload), std::move(handle)});
  write_next();
}

// The bounds of the queue count only copies. So a peer that does not read gets copies after a few
// large payloads, or after the buckets of a large tensor.
os::Fd Connection::share(const Payload& payload) {
  constexpr std::size_t kMaxSharedBytes = 128U << 20U;
  if (size_of(payload) == 0 || !is_local()) return {};
  const auto has_handle = [](const Outgoing& queued) { return queued.handle.is_open(); };
  if (local_.is_peer_reading() && std::ranges::none_of(outbox_, has_handle)) unread_shared_ = 0;
  if (unread_shared_ >= kMaxSharedBytes) return {};
  os::Fd handle = Pool::share(*payload);
  if (handle.is_open()) unread_shared_ += size_of(payload);
  return handle;
}

void Connection::write_next() {
  if (writing_ || outbox_.empty()) return;
  gathered_.clear();
  std::size_t skip = front_written_;
  const auto gather = [&](const void* data, std::size_t size) {
    const std::size_t n = std::min(skip, size);
    skip -= n;
    if (size > n) gathered_.emplace_back(static_cast<const std::byte*>(data) + n, size - n);
  };
  for (Outgoing& next : outbox_) {
    if (gathered_.size() + 2 > kMaxBuffers) break;
    // A handle's frame begins a write, so that handles do not pile up at the peer.
    if (next.handle.is_open() && !gathered_.empty()) break;
    if (next.handle.is_open()) local_.attach(std::move(next.handle));
    gather(next.head.data(), next.head.size());
    if (next.payload) gather(next.payload->bytes().data(), next.payload->bytes().size());
  }
  writing_ = true;
  stream().write_some(gathered_,
                      [self = shared_from_this()](const ErrorCode& error, std::size_t n) {
                        self->on_written(error, n);
                      });
}

void Connection::drop_written(std::size_t n) {
  queued_bytes_ -= n;
  front_written_ += n;
  while (!outbox_.empty()) {
    const Outgoing& front = outbox_.front();
    const std::size_t size = front.head.size() + size_of(front.payload);
    if (front.payload && front_written_ > front.head.size()) {  // It may map a large file.
      const auto sent =
          front.payload->bytes().first(std::min(front_written_, size) - front.head.size());
      front.payload->evict(sent.last(std::min(n, sent.size())));
    }
    if (front_written_ < size) return;
    front_written_ -= size;
    outbox_.pop_front();
  }
}

void Connection::on_written(const ErrorCode& error, std::size_t n) {
  writing_ = false;
  if (state_ == State::Closed) return;
  if (error) {
    // A peer says goodbye, or why it refuses us, before it closes. The pending read gets those last
    // words, and then ends the connection.
    const bool has_closed = error == asio::error::broken_pipe ||
                            error == asio::error::connection_reset || error == asio::error::eof;
    if (state_ == State::Authenticating || (state_ == State::Up && has_closed)) return;
    return close(state_ == State::Leaving ? leaving_because_ : stream_error(error));
  }
  written_at_ = Clock::now();
  setup_.counters.bytes_out += n;
  drop_written(n);
  if (outbox_.empty() && state_ == State::Leaving) return stream().end_writing();
  write_next();
}

// ---- the end ----

void Connection::refuse(const std::string& what) {
  send(protocol::encode_refusal(what), nullptr);
  leave({Code::Corruption, cat("sent ", what)});
}

void Connection::leave(Error why) {
  if (state_ == State::Closed || state_ == State::Leaving) return;
  // A failed handshake with nothing to send can close at once.
  if (outbox_.empty() && !up()) return close(why);
  state_ = State::Leaving;
  leaving_because_ = why;
  set_deadline(setup_.leave_timeout, std::move(why));
  if (outbox_.empty()) stream().end_writing();
}

void Connection::shut() {
  state_ = State::Closed;
  deadline_.cancel();
  stream().close();
  if (!writing_) outbox_.clear();  // During a write, the kernel may still read it.
  queued_bytes_ = 0;
}

void Connection::close(const Error& why) {
  if (state_ == State::Closed) return;
  shut();
  if (owner_ != nullptr) owner_->on_closed(*this, why);
}

void Connection::break_later(const Error& why) {
  if (state_ == State::Closed) return;
  shut();
  asio::post(deadline_.get_executor(), [self = shared_from_this(), why] {
    if (self->owner_ != nullptr) self->owner_->on_closed(*self, why);
  });
}

void Connection::abandon() {
  owner_ = nullptr;
  if (state_ != State::Closed) shut();
}

void Connection::check_progress(Clock::time_point limit) {
  if (state_ != State::Up) return;
  if (!outbox_.empty() && written_at_ < limit) {
    close({Code::Unavailable, "no longer accepts data"});
  } else if (reader_->mid_frame() && read_at_ < limit) {
    close({Code::Unavailable, "stopped in the middle of a message"});
  }
}

}  // namespace paceline::net
