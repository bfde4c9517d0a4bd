#pragma once

#include <string>

#include <boost/asio/local/stream_protocol.hpp>

#include "paceline/base/result.h"
#include "paceline/net/address.h"
#include "paceline/net/asio.h"

// A Unix socket is a file. Its folder keeps other users out, and goes when the agent ends.
namespace paceline::net {

// Replaces the socket of an earlier process, even if that process is still dying. It leaves any
// other kind of file alone.
ErrorCode listen_at(asio::local::stream_protocol::acceptor& acceptor, const Address& address);

// Makes the folder with the mode 0700. It refuses an existing one that other users may enter.
Status make_socket_folder(const std::string& path);

}  // namespace paceline::net
