#pragma once

#include <string>

#include <asio/local/stream_protocol.hpp>

#include "paceline/base/result.h"
#include "paceline/net/address.h"

// A Unix socket is a file. Its folder keeps other users out, and goes when the agent ends.
namespace paceline::net {

// Removes the socket of an earlier process, even if that process is still dying. It leaves any
// other kind of file alone.
void remove_socket_file(const Address& address);

// Makes the folder with the mode 0700. It refuses an existing one that other users may enter.
Status make_socket_folder(const std::string& path);

}  // namespace paceline::net
