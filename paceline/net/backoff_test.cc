#include "paceline/net/backoff.h"

#include <chrono>
#include <set>

#include <gtest/gtest.h>

namespace paceline::net::backoff_test {

using namespace std::chrono_literals;

TEST(DialBackoff, GrowsWithTheOutageAndDiffersBetweenPeers) {
  std::set<Duration> late;
  for (int peer = 0; peer < 64; ++peer) {
    DialBackoff backoff(50ms, 2s);
    EXPECT_LE(backoff.pause(0s), 50ms);
    EXPECT_GE(backoff.pause(1h, 30), 10s) << "thirty peers are missing";
    late.insert(backoff.pause(1h));
  }
  EXPECT_GE(*late.begin(), 1s);
  EXPECT_LE(*late.rbegin(), 2s);
  EXPECT_GT(late.size(), 32U);
}

}  // namespace paceline::net::backoff_test
