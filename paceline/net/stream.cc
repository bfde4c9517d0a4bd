#include "paceline/net/stream.h"

#include <algorithm>
#include <string>
#include <utility>

#include <boost/asio/ssl/error.hpp>

#include "paceline/base/text.h"

namespace paceline::net {

ErrorCode error_of_transfer(const os::Transferred& result) {
  if (result.error) return {result.error.value(), boost::system::system_category()};
  return result.bytes == 0 ? asio::error::eof : ErrorCode();
}

Error stream_error(const ErrorCode& error) {
  if (error == asio::error::eof) {
    return {Code::Unavailable, "closed the connection"};
  }
  if (error == asio::error::connection_aborted) {
    return {Code::Unavailable, "is cut off: its machine is silent, or the run has moved on"};
  }
  if (error == asio::error::timed_out) {
    return {Code::Unavailable, "did not answer for too long"};
  }
  if (error.category() == asio::error::get_ssl_category()) {
    return {Code::Refused, cat("TLS failed: ", error.message())};
  }
  std::string text = error.message();
  std::transform(text.begin(), text.begin() + 1, text.begin(),
                 [](char c) { return c >= 'A' && c <= 'Z' ? static_cast<char>(c + 32) : c; });
  return {Code::Unavailable, std::move(text)};
}

}  // namespace paceline::net
