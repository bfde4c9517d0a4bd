#pragma once

#include <deque>
#include <memory>
#include <optional>
#include <vector>

#include <boost/asio/ip/tcp.hpp>

#include "paceline/base/result.h"
#include "paceline/net/address.h"
#include "paceline/net/async.h"
#include "paceline/net/stream.h"

namespace paceline::net {

// A dialer opens one TCP connection. The kernel repeats a lost SYN after ever longer pauses, so it
// would notice late that a network has healed. The dialer begins another attempt each second, and
// takes the first that succeeds. The attempts go through all addresses of a name (RFC 8305).
class TcpDialer : public std::enable_shared_from_this<TcpDialer> {
 public:
  explicit TcpDialer(const Executor& executor) : resolver_(executor), wake_(executor) {}

  // Goes on until cancel(), unless each address has failed. NotFound means that nobody listens.
  Async<Result<Socket>> dial(Address to);
  void cancel();

 private:
  using Tcp = asio::ip::tcp;

  Async<> resolve(const Address& to);
  void begin_attempt(const Tcp::endpoint& endpoint);
  Async<> wait(Duration max_wait);
  std::string why() const;

  Tcp::resolver resolver_;
  asio::steady_timer wake_;  // Cancelled by each completion.
  std::vector<Tcp::endpoint> endpoints_;
  std::deque<std::shared_ptr<Tcp::socket>> attempts_;
  std::optional<Socket> winner_;
  std::size_t failures_ = 0;
  ErrorCode error_;
  bool is_over_ = false;
};

}  // namespace paceline::net
