#pragma once

#include <boost/asio/error.hpp>
#include <boost/system/error_code.hpp>

// Short names for Boost.Asio. Only the private files of this module include this header.
namespace paceline::net {

namespace asio = boost::asio;
using ErrorCode = boost::system::error_code;

}  // namespace paceline::net
