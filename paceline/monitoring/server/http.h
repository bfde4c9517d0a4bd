#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>

#include "paceline/base/result.h"
#include "paceline/net/address.h"

namespace paceline::monitoring {

struct Request {
  std::string method = "GET";
  std::string target;  // "/data?since=3"
  std::string host;    // A header, like the next two fields.
  std::optional<std::string> origin;
  std::string authorization;
  bool is_local = false;  // The client has a loopback address.
};

struct Response {
  unsigned status = 200;
  std::string body;
  std::string type = "text/plain; charset=utf-8";
};

// An HttpServer answers one request on each connection. It limits the size of a request, the time
// of a connection and their number. A new connection displaces the oldest one, so idle clients
// cannot lock the owner out.
class HttpServer {
 public:
  // The server's own thread calls `handle`. Port 0 means any free port.
  static Result<std::unique_ptr<HttpServer>> open(const net::Address& address,
                                                  std::function<Response(const Request&)> handle);
  // Waits up to a second for the responses that are on their way.
  virtual ~HttpServer() = default;
  virtual std::uint16_t port() const = 0;  // The actual one.
};

}  // namespace paceline::monitoring
