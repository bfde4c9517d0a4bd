#include "paceline/net/dialer.h"

#include <utility>

#include "paceline/base/text.h"

namespace paceline::net {
namespace {

constexpr Duration kNextAddress = std::chrono::milliseconds(250);
constexpr Duration kNextAttempt = std::chrono::seconds(1);
constexpr std::size_t kMaxAttempts = 4;  // Limit of concurrent attempts.
constexpr const char* kWaysIn =
    " The address is private, so it works only inside its own network. From another network, "
    "start the run with `paceline run --on THIS_MACHINE`, or start it here and join from there, "
    "or use an SSH tunnel";

}  // namespace

Async<Result<Socket>> TcpDialer::dial(Address to) {
  co_await resolve(to);
  if (endpoints_.empty()) {
    co_return fail(Code::Unavailable,
                   cat("the name in ", to_string(to), " cannot be found: ", why()),
                   "use the machine's IP address instead, such as 192.168.1.20");
  }
  for (std::size_t i = 0; !is_over_ && !winner_ && failures_ < endpoints_.size(); ++i) {
    begin_attempt(endpoints_[i % endpoints_.size()]);
    const Duration pause = i + 1 < endpoints_.size() ? kNextAddress : kNextAttempt;
    co_await wait(pause);
  }
  cancel();
  if (winner_) co_return std::move(*winner_);
  // In another network, a private address may belong to another machine, or to this one.
  const asio::ip::address ip = endpoints_.front().address();
  const bool is_private = !ip.is_loopback() && scope_of(ip.to_string()) == Scope::Private;
  if (error_ == asio::error::connection_refused) {
    co_return fail(Code::NotFound, cat("nothing listens at ", to_string(to)),
                   cat("is the run live, and is this its port?", is_private ? kWaysIn : ""));
  }
  co_return fail(Code::Unavailable, cat("cannot reach ", to_string(to), ": ", why()),
                 cat("does the firewall there let this port through?", is_private ? kWaysIn : ""));
}

// Asio looks a name up on a thread of its own. That cannot be interrupted, so nobody awaits it.
Async<> TcpDialer::resolve(const Address& to) {
  ErrorCode is_name;
  const auto numeric = asio::ip::make_address(to.host, is_name);
  if (!is_name) {
    endpoints_.emplace_back(numeric, to.port);
    co_return;
  }
  resolver_.async_resolve(to.host, std::to_string(to.port),
                          [self = shared_from_this()](const ErrorCode& error,
                                                      const Tcp::resolver::results_type& found) {
                            if (self->is_over_) return;
                            self->error_ = error;
                            self->endpoints_.assign(found.begin(), found.end());
                            self->wake_.cancel();
                          });
  while (!is_over_ && !error_ && endpoints_.empty()) co_await wait(kNextAttempt);
}

void TcpDialer::begin_attempt(const Tcp::endpoint& endpoint) {
  ErrorCode ignored;  // If the socket does not open, async_connect() says so.
  if (attempts_.size() == kMaxAttempts) {
    attempts_.front()->close(ignored);
    attempts_.pop_front();
  }
  const auto socket = attempts_.emplace_back(std::make_shared<Tcp::socket>(wake_.get_executor()));
  socket->open(endpoint.protocol(), ignored);
  socket->async_connect(endpoint, [self = shared_from_this(), socket](const ErrorCode& error) {
    if (self->is_over_ || self->winner_ || error == asio::error::operation_aborted) return;
    if (!error && !socket->is_open()) return;
    if (error) {
      ++self->failures_;
      if (self->error_ != asio::error::connection_refused) self->error_ = error;
    } else {
      self->winner_.emplace(std::move(*socket));
    }
    self->wake_.cancel();
  });
}

Async<> TcpDialer::wait(Duration max_wait) {
  ErrorCode ignored;
  wake_.expires_after(max_wait);
  co_await wake_.async_wait(into(ignored));
}

std::string TcpDialer::why() const {
  return error_ ? stream_error(error_).what : "it does not answer";
}

void TcpDialer::cancel() {
  is_over_ = true;
  resolver_.cancel();
  wake_.cancel();
  ErrorCode ignored;
  for (const auto& socket : attempts_) socket->close(ignored);
}

}  // namespace paceline::net
