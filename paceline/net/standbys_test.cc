#include "paceline/net/standbys.h"

#include <boost/asio/io_context.hpp>
#include <gtest/gtest.h>

#include "tests/fixtures/net/test_host.h"

namespace paceline::net {
namespace standbys_test {

// Host 1 only dials out, and expects two links to host 0.
class StandbysTest : public ::testing::Test {
 protected:
  StandbysTest() {
    leader_.gateway->set_routes(routes_of(0));
    follow(routes_of(1));
  }

  Routes routes_of(HostId self) const {
    return {.self = self,
            .peers = {leader_.as_peer(0), {1, identity_.fingerprint(), ""}},
            .host_of = {},
            .token = "token",
            .owner_key = {},
            .expected_links = std::vector<HostId>(self == 1 ? 2 : 0, 0)};
  }
  void follow(Routes routes) {
    context_.routes.set(std::move(routes));
    standbys_.follow_routes();
  }
  TlsSocketPtr await_standby() {
    TlsSocketPtr socket;
    testing::eventually([&] {
      io_.restart();
      io_.poll();
      socket = standbys_.take(leader_.as_peer(0));
      return socket != nullptr;
    });
    return socket;
  }

  // An open connection has a pending deadline.
  bool has_no_connection() {
    io_.restart();
    io_.run_for(testing::kDeadline);
    return io_.stopped();
  }

  const testing::Host leader_;
  const Identity identity_ = Identity::draw().value();
  asio::io_context io_;
  GatewayContext context_{
      io_.get_executor(), {.identity = identity_}, make_tls_setup(&identity_).value()};
  Standbys standbys_{context_};
};

TEST_F(StandbysTest, DialsOnceForEachExpectedLink) {
  EXPECT_EQ(standbys_.take(leader_.as_peer(0)), nullptr) << "none is connected yet";
  follow(routes_of(1));
  for (int link = 0; link < 2; ++link) {
    const TlsSocketPtr socket = await_standby();
    ASSERT_TRUE(socket);
    EXPECT_EQ(socket->proof().key, leader_.identity.fingerprint());
  }
  EXPECT_TRUE(has_no_connection());
}

TEST_F(StandbysTest, ClosesTheConnectionsToAHostWithAnotherKey) {
  ASSERT_TRUE(await_standby());
  Routes routes = routes_of(1);
  routes.peers[0].key = Identity::draw().value().fingerprint();
  follow(routes);
  EXPECT_EQ(standbys_.take(routes.peers[0]), nullptr);
  EXPECT_TRUE(has_no_connection());
}

}  // namespace standbys_test
}  // namespace paceline::net
