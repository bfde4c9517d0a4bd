#pragma once

#include <string_view>

#include "paceline/base/check.h"
#include "paceline/base/printable.h"
#include "paceline/net/address.h"
#include "paceline/net/gateway.h"

namespace paceline::net::fuzzing {

inline void fuzz_address(std::string_view text) {
  if (const auto address = parse_address(text)) {
    PACELINE_CHECK(parse_address(to_string(*address)) == *address, "an address prints as itself");
    PACELINE_CHECK(printable(address->host) == address->host, "a host has no control characters");
  }
  if (const auto key = parse_join_token(text)) {
    PACELINE_CHECK(to_string(*key) == text, "a join token prints as itself");
    PACELINE_CHECK(parse_tcp_address(key->address) && !key->token.empty(), "it has both parts");
  }
}

}  // namespace paceline::net::fuzzing
