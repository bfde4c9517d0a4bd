#include "paceline/monitoring/server/http.h"

#include <chrono>
#include <deque>
#include <exception>
#include <sstream>
#include <utility>

#include <boost/asio/io_context.hpp>
#include <boost/asio/ip/tcp.hpp>
#include <boost/asio/post.hpp>
#include <boost/asio/steady_timer.hpp>
#include <boost/asio/write.hpp>
#include <boost/beast/core/flat_buffer.hpp>
#include <boost/beast/http/parser.hpp>
#include <boost/beast/http/read.hpp>
#include <boost/beast/http/string_body.hpp>
#include <boost/beast/http/write.hpp>

#include "paceline/base/text.h"
#include "paceline/monitoring/server/background.h"
#include "paceline/os/interfaces.h"

namespace paceline::monitoring {
namespace {

namespace asio = boost::asio;
namespace http = boost::beast::http;
using asio::ip::tcp;
using boost::system::error_code;
using Handler = std::function<Response(const Request&)>;

constexpr std::size_t kMaxConnections = 32;
// A browser also sends the cookies that other programs on localhost have set.
constexpr std::uint32_t kMaxHeaderBytes = 32U << 10U;
constexpr std::uint64_t kMaxBodyBytes = 1024;
constexpr auto kReadTimeout = std::chrono::seconds(10);
constexpr auto kWriteTimeout = std::chrono::seconds(60);
constexpr auto kLastWriteTimeout = std::chrono::seconds(1);

std::string header_of(const Response& response) {
  http::response_header<> header;
  header.result(response.status);
  header.set(http::field::content_type, response.type);
  header.set(http::field::content_length, cat(response.body.size()));
  header.set(http::field::connection, "close");
  header.set(http::field::cache_control, "no-store");
  header.set("X-Content-Type-Options", "nosniff");
  header.set("Referrer-Policy", "no-referrer");
  header.set("Cross-Origin-Resource-Policy", "same-origin");
  // The dashboard has the rest of its policy inside, because a report needs it too.
  header.set("Content-Security-Policy", "frame-ancestors 'none'");
  if (response.status == 401) header.set(http::field::www_authenticate, "Bearer");
  std::ostringstream text;
  text << header;
  return text.str();
}

bool is_loopback(asio::ip::address address) {
  if (address.is_v6() && address.to_v6().is_v4_mapped()) {
    address = asio::ip::make_address_v4(asio::ip::v4_mapped, address.to_v6());
  }
  return address.is_loopback();
}

// A connection lives as long as it reads or writes.
class Connection : public std::enable_shared_from_this<Connection> {
 public:
  Connection(tcp::socket socket, const Handler& handle)
      : socket_(std::move(socket)), deadline_(socket_.get_executor()), handle_(handle) {
    parser_.header_limit(kMaxHeaderBytes);
    parser_.body_limit(kMaxBodyBytes);
  }

  void start() {
    close_after(kReadTimeout);
    http::async_read(
        socket_, input_, parser_,
        [self = shared_from_this()](const error_code& error, std::size_t) {
          self->write(error ? Response{400, "Invalid request.\n"} : self->handle_(self->request()));
        });
  }
  void close_after(std::chrono::seconds time) {
    deadline_.expires_after(time);
    deadline_.async_wait([weak = weak_from_this()](const error_code& cancelled) {
      if (const auto self = weak.lock(); self && !cancelled) self->close();
    });
  }
  void close() {
    error_code ignored;
    socket_.close(ignored);
  }
  bool is_writing() const { return !output_.empty(); }

 private:
  Request request() const {
    const auto& message = parser_.get();
    error_code error;
    const tcp::endpoint peer = socket_.remote_endpoint(error);
    Request made{.method = std::string(message.method_string()),
                 .target = std::string(message.target()),
                 .host = std::string(message[http::field::host]),
                 .authorization = std::string(message[http::field::authorization]),
                 .is_local = !error && is_loopback(peer.address())};
    if (message.count(http::field::origin) > 0)
      made.origin = std::string(message[http::field::origin]);
    return made;
  }
  void write(const Response& response) {
    output_ = header_of(response);
    if (parser_.get().method() != http::verb::head) output_ += response.body;
    close_after(kWriteTimeout);
    asio::async_write(socket_, asio::buffer(output_),
                      [self = shared_from_this()](error_code error, std::size_t) {
                        self->socket_.shutdown(tcp::socket::shutdown_send, error);
                      });
  }

  tcp::socket socket_;
  asio::steady_timer deadline_;
  const Handler& handle_;
  boost::beast::flat_buffer input_{2 * kMaxHeaderBytes};
  http::request_parser<http::string_body> parser_;
  std::string output_;
};

class BeastServer final : public HttpServer {
 public:
  // Throws if the machine refuses.
  BeastServer(const net::Address& address, Handler handle) : handle_(std::move(handle)) {
    const auto found =
        tcp::resolver(io_).resolve(address.host, cat(address.port), tcp::resolver::passive);
    here_ = found.begin()->endpoint();
    for (const auto& each : found) {  // Most clients try IPv4, also for "localhost".
      if (here_.address().is_v6() && each.endpoint().address().is_v4()) here_ = each.endpoint();
    }
    const int file = os::open_tcp_socket(here_.protocol().family());
    if (file < 0) throw boost::system::system_error(errno, boost::system::system_category());
    acceptor_.assign(here_.protocol(), file);
    acceptor_.non_blocking(true);
    acceptor_.set_option(tcp::acceptor::reuse_address(true));
    acceptor_.bind(here_);
    acceptor_.listen();
    here_ = acceptor_.local_endpoint();
    await_client();
    thread_ = in_background([this] { serve(); });
    if (!thread_.joinable())
      throw boost::system::system_error(EAGAIN, boost::system::system_category());
  }

  ~BeastServer() override {
    asio::post(io_, [this] {
      error_code ignored;
      acceptor_.close(ignored);
      for (const auto& weak : connections_) {
        const auto connection = weak.lock();
        if (!connection) continue;
        connection->is_writing() ? connection->close_after(kLastWriteTimeout) : connection->close();
      }
    });
  }

  std::uint16_t port() const override { return here_.port(); }

 private:
  void serve() {
    while (!io_.stopped()) {
      try {
        io_.run();
      } catch (const std::exception&) {  // One request fails, and the run trains on.
      }
    }
  }

  void await_client() {
    acceptor_.async_wait(tcp::acceptor::wait_read, [this](const error_code&) { accept(); });
  }

  void accept() {
    if (!acceptor_.is_open()) return;
    const int file = os::accept_connection(acceptor_.native_handle());
    if (file < 0 && (errno == EAGAIN || errno == ECONNABORTED)) return await_client();
    if (file < 0) {  // The process is probably out of file descriptors.
      pause_.expires_after(std::chrono::milliseconds(100));
      return pause_.async_wait([this](const error_code&) { accept(); });
    }
    asio::post(io_, [this] { accept(); });
    std::erase_if(connections_, [](const auto& each) { return each.expired(); });
    if (connections_.size() >= kMaxConnections) {
      connections_.front().lock()->close();
      connections_.pop_front();
    }
    const auto connection =
        std::make_shared<Connection>(tcp::socket(io_, here_.protocol(), file), handle_);
    connections_.push_back(connection);
    connection->start();
  }

  const Handler handle_;
  asio::io_context io_;
  tcp::endpoint here_;
  tcp::acceptor acceptor_{io_};
  asio::steady_timer pause_{io_};
  std::deque<std::weak_ptr<Connection>> connections_;  // Oldest first.
  std::jthread thread_;                                // Ends with the last connection.
};

}  // namespace

Result<std::unique_ptr<HttpServer>> HttpServer::open(const net::Address& address, Handler handle) {
  try {
    return std::make_unique<BeastServer>(address, std::move(handle));
  } catch (const boost::system::system_error& error) {
    return fail(Code::Refused,
                cat("the dashboard cannot listen at ", net::to_string(address), ": ",
                    error.code().message()),
                "choose an address of this machine and a free port, or add --dashboard off");
  }
}

}  // namespace paceline::monitoring
