#include "paceline/monitoring/server/access.h"

#include <gtest/gtest.h>

namespace paceline::monitoring {
namespace {

unsigned status_of(const Request& request, const AccessRules& rules = {"se~cret", {"Node7"}}) {
  return refusal_of(request, rules).value_or(Response{}).status;
}

TEST(Access, NeedsTheWholeToken) {
  for (const char* target : {"/?token=se~cret", "/data?since=1&token=se%7Ecret"})
    EXPECT_EQ(status_of({.target = target, .host = "localhost"}), 200U) << target;
  for (const char* target : {"/", "/?token=", "/?token=se~cre", "/?token=se~crets", "/?token=%",
                             "/?xtoken=se~cret", "/token=se~cret", "/?token=SE~CRET"})
    EXPECT_EQ(status_of({.target = target, .host = "localhost"}), 401U) << target;
  EXPECT_EQ(status_of({.host = "localhost", .authorization = "Bearer se~cret"}), 200U);
  for (const char* header : {"Bearer ", "Bearer other", "Basic se~cret", "se~cret"})
    EXPECT_EQ(status_of({.host = "localhost", .authorization = header}), 401U) << header;
  EXPECT_EQ(status_of({.target = "/?token=", .host = "localhost"}, {}), 401U);
}

TEST(Access, KnowsOnlyItsOwnHosts) {
  const auto at = [](const char* host) {
    return Request{.target = "/?token=se~cret", .host = host};
  };
  for (const char* host :
       {"localhost:1", "LOCALHOST", "127.0.0.1:80", "[::1]:8", "[::1]", "node7:9"})
    EXPECT_EQ(status_of(at(host)), 200U) << host;
  const AccessRules open{.token = "se~cret", .hosts = {""}, .accepts_any_address = true};
  for (const char* host : {"10.1.2.3:9090", "[fd00::7]:9090"}) {
    EXPECT_EQ(status_of(at(host)), 403U) << host;
    EXPECT_EQ(status_of(at(host), open), 200U) << host;
  }
  for (const char* host : {"", ":80", "[", "evil.example", "127.0.0.1.evil.example:80",
                           "localhost.evil.example", "node7.evil.example", "localhost:1@evil"}) {
    EXPECT_EQ(status_of(at(host)), 403U) << host;
    EXPECT_EQ(status_of(at(host), open), 403U) << host;
  }
}

TEST(Access, RefusesOtherWebPages) {
  const auto from = [](const char* origin) {
    return status_of({.target = "/?token=se~cret", .host = "localhost:80", .origin = origin});
  };
  EXPECT_EQ(from("http://localhost:80"), 200U);
  for (const char* origin : {"", "null", "http://localhost:8", "http://localhost:8080",
                             "http://evil.example", "http://localhost:80.evil.example"})
    EXPECT_EQ(from(origin), 403U) << origin;
}

}  // namespace
}  // namespace paceline::monitoring
