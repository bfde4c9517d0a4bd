#include "paceline/net/socket_file.h"

#include <filesystem>

#include "paceline/base/text.h"
#include "paceline/net/gateway.h"
#include "paceline/os/socket.h"

namespace paceline::net {

std::string socket_address(const std::string& sockets, NodeId node) {
  return cat("unix:", sockets, "/", to_string(node.role), "-", node.index);
}

std::string gateway_address(const std::string& sockets) {
  return cat("unix:", sockets, "/gateway");
}

ErrorCode listen_at(asio::local::stream_protocol::acceptor& acceptor, const Address& address) {
  std::error_code ignored;  // If the old file stays, bind() fails.
  if (std::filesystem::is_socket(address.name, ignored))
    std::filesystem::remove(address.name, ignored);
  ErrorCode error;
  acceptor.open({}, error);
  if (!error) os::close_on_exec(acceptor.native_handle());
  if (!error) acceptor.bind(address.name, error);
  if (!error) acceptor.listen(asio::socket_base::max_listen_connections, error);
  return error;
}

Status make_socket_folder(const std::string& path) {
  namespace fs = std::filesystem;
  std::error_code error;
  if (fs::create_directory(path, error)) {
    fs::permissions(path, fs::perms::owner_all, error);
  } else if (!error && (fs::status(path, error).permissions() &
                        (fs::perms::group_all | fs::perms::others_all)) != fs::perms::none) {
    return fail(Code::Refused, cat("other users may enter ", path, ", the folder for sockets"),
                "give it the mode 0700");
  }
  if (error) return fail(Code::Refused, cat("cannot make ", path, ": ", error.message()));
  return {};
}

}  // namespace paceline::net
