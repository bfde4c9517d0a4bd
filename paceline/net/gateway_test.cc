#include "paceline/net/gateway.h"

#include <algorithm>
#include <filesystem>
#include <future>
#include <map>

#include <boost/asio/io_context.hpp>
#include <boost/asio/ip/tcp.hpp>
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/base/text.h"
#include "paceline/net/asio.h"
#include "paceline/net/route_table.h"
#include "tests/fixtures/net/raw_socket.h"
#include "tests/fixtures/net/test_host.h"

namespace paceline::net {
namespace gateway_test {

using namespace std::chrono_literals;
using ::testing::ElementsAre;
using testing::eventually;
using ::testing::HasSubstr;
using testing::Host;
using testing::kDeadline;
using testing::Node;
using testing::RawSocket;

constexpr NodeId kServer = server_node(0);
constexpr NodeId kWorker = worker_node(WorkerId{3});

// The run has three hosts. The last one only dials out.
class GatewayTest : public ::testing::Test {
 protected:
  GatewayTest() { route_all(); }

  Routes routes_of(HostId self) const {
    Routes routes{.self = self,
                  .peers = {},
                  .host_of = [places = places_](NodeId node) -> std::optional<HostId> {
                    if (!places.contains(node)) return std::nullopt;
                    return places.at(node);
                  },
                  .token = "token",
                  .owner_key = owner_.fingerprint()};
    for (HostId id = 0; id < 3; ++id) routes.peers.push_back(hosts_[id].as_peer(id));
    return routes;
  }
  void route_all() {
    for (HostId id = 0; id < 3; ++id) hosts_[id].gateway->set_routes(routes_of(id));
  }
  // Returns the first host's answer, or the error with its code.
  std::string ask(const Credentials& credentials, const std::string& question = "who") const {
    const auto answer = request(hosts_[0].gateway->address(), credentials, question, kDeadline);
    return answer ? *answer : cat(to_string(answer.error().code), ": ", answer.error().what);
  }
  // The request gets no answer. It ends when the gateway closes its connection.
  std::future<std::string> ask_and_wait(const Credentials& credentials) const {
    const std::size_t before = hosts_[0].requests.all().size();
    auto answer = std::async(std::launch::async, [=, this] { return ask(credentials, "wait"); });
    EXPECT_TRUE(hosts_[0].requests.wait_for(before + 1));
    return answer;
  }
  void change_token() {
    Routes routes = routes_of(0);
    routes.token = "new token";
    hosts_[0].gateway->set_routes(routes);
  }

  const Identity owner_ = Identity::draw().value();
  std::map<NodeId, HostId> places_ = {{kCoordinator, 0}, {kServer, 0}, {kWorker, 2}};
  Host hosts_[3] = {Host(), Host(), Host("")};
};

TEST(Identity, IsAnEd25519Key) {
  // The key is from RFC 8032, 7.1. Its public key is d75a9801...f707511a.
  const auto known =
      Identity::parse("9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60");
  EXPECT_EQ(known.value().fingerprint(),
            "21fe31dfa154a261626bf854046fd2271b7bed4b6abe45aa58877ef47f9721b9");
  EXPECT_NE(Identity::draw().value().secret(), Identity::draw().value().secret());
  EXPECT_FALSE(Identity::parse("9d61"));
}

TEST_F(GatewayTest, KnowsEachCallerByItsProof) {
  EXPECT_EQ(ask({.token = "token"}), "who: guest at 127.0.0.1");
  EXPECT_EQ(ask({.identity = owner_}), "who: owner at 127.0.0.1");
  EXPECT_EQ(ask({.identity = hosts_[2].identity, .peer_key = hosts_[0].identity.fingerprint()}),
            "who: host 2 at 127.0.0.1");
  EXPECT_THAT(ask({.token = "another"}), HasSubstr("does not know this token"));
  EXPECT_THAT(ask({.identity = Identity::draw().value()}), HasSubstr("does not know this key"));
  EXPECT_THAT(ask({}), HasSubstr("does not know this key"));
  EXPECT_THAT(ask({.identity = owner_, .peer_key = hosts_[1].identity.fingerprint()}),
              HasSubstr("another machine or run answers"));
  EXPECT_EQ(hosts_[0].requests.all().size(), 3U);
}

TEST_F(GatewayTest, EachTroubleHasItsOwnSentence) {
  const auto why = [](const std::string& address, Code code) {
    const auto answer = request(address, {.token = "token"}, "who", kDeadline);
    if (answer) return *answer;
    EXPECT_EQ(answer.error().code, code) << answer.error().what;
    return answer.error().what;
  };
  EXPECT_EQ(why("localhost:1", Code::NotFound), "nothing listens at localhost:1");
  EXPECT_THAT(why("no-such-host.invalid:1", Code::Unavailable), HasSubstr("cannot be found"));
  asio::io_context io;  // A closed connection says nothing about the token.
  asio::ip::tcp::acceptor closes(io, {asio::ip::address_v4::loopback(), 0});
  const std::string address = "127.0.0.1:" + std::to_string(closes.local_endpoint().port());
  const std::jthread closer([&] { closes.accept(); });
  EXPECT_THAT(why(address, Code::Unavailable), HasSubstr("did not answer"));
  const Host without_routes;
  EXPECT_THAT(why(without_routes.gateway->address(), Code::Unavailable), HasSubstr("no run yet"));
  const auto late = request(hosts_[0].gateway->address(), {.token = "token"}, "wait", 50ms);
  EXPECT_THAT(late.error().what, HasSubstr("does not answer"));
}

TEST(Probe, NeedsTheKeyButNoRoutes) {
  const Host host;
  EXPECT_TRUE(probe(host.gateway->address(), host.identity.fingerprint(), kDeadline));
  EXPECT_FALSE(probe(host.gateway->address(), Identity::draw()->fingerprint(), kDeadline));
}

TEST_F(GatewayTest, AgentsTalkBothWaysEvenIfOneOnlyDialsOut) {
  hosts_[2].gateway->send(0, "first");
  hosts_[2].gateway->send(0, std::string(1U << 20U, 'x'));
  ASSERT_TRUE(hosts_[0].messages.wait_for(2));
  EXPECT_EQ(hosts_[0].messages.all()[0], "2: first");
  EXPECT_EQ(hosts_[0].messages.all()[1].size(), 3 + (1U << 20U));
  hosts_[0].gateway->send(2, "back");
  hosts_[0].gateway->send(1, "last words");
  hosts_[0].gateway.reset();
  ASSERT_TRUE(hosts_[2].messages.wait_for(1) && hosts_[1].messages.wait_for(1));
  EXPECT_THAT(hosts_[2].messages.all(), ElementsAre("0: back"));
  EXPECT_THAT(hosts_[1].messages.all(), ElementsAre("0: last words"));
}

TEST_F(GatewayTest, ALinkCarriesBothWaysAtOnce) {
  const auto server = hosts_[0].start(kServer);
  const auto worker = hosts_[2].start(kWorker);
  worker->connect(kServer, "");
  ASSERT_TRUE(worker->wait_for_event("up server 0") && server->wait_for_event("up worker 3"));
  const MutablePayload payload = worker->pool.take(20'000'000);
  for (std::size_t i = 0; i < 20'000'000; i += 997) payload->bytes()[i] = std::byte(i % 251);
  worker->send(kServer, protocol::Initialise{}, payload);
  server->send(kWorker, protocol::Initialise{}, payload);
  for (Node* node : {server.get(), worker.get()}) {
    ASSERT_TRUE(node->wait_for_messages(1));
    EXPECT_TRUE(std::ranges::equal(node->got().front().payload->bytes(), payload->bytes()));
  }
  ASSERT_TRUE(hosts_[0].traffic.wait_for(1));
  EXPECT_EQ(hosts_[0].traffic.all().at(0), "2");
  server->stop();
  ASSERT_TRUE(worker->wait_for_event("down server 0"));
  EXPECT_THAT(worker->reasons(), ElementsAre("server 0 closed the connection"));
}

// The first host turns the standbys away or closes them, if they have come by then.
TEST_F(GatewayTest, ALinkOpensAlthoughItsStandbysAreUseless) {
  Routes expecting = routes_of(2);
  expecting.expected_links = {0, 0};
  hosts_[2].gateway->set_routes(expecting);
  ASSERT_THAT(ask({.identity = hosts_[2].identity}), HasSubstr("host 2"));
  Routes without_third = routes_of(0);
  without_third.peers.pop_back();
  hosts_[0].gateway->set_routes(without_third);
  hosts_[0].gateway->set_routes(routes_of(0));
  const auto server = hosts_[0].start(kServer);
  const auto worker = hosts_[2].start(kWorker);
  worker->connect(kServer, "");
  ASSERT_TRUE(worker->wait_for_event("up server 0"));
  EXPECT_THAT(worker->log(), ::testing::IsEmpty()) << "its first attempt has not failed";
}

TEST_F(GatewayTest, ALinkFollowsItsNodeToAnotherHost) {
  const auto old = hosts_[0].start(kCoordinator);
  const auto worker = hosts_[2].start(kWorker);
  worker->connect(kCoordinator, "");
  ASSERT_TRUE(old->wait_for_event("up worker 3") && worker->wait_for_event("up coordinator"));
  places_[kCoordinator] = 1;
  hosts_[2].gateway->set_routes(routes_of(2));  // The old host has not heard of the change.
  ASSERT_TRUE(old->wait_for_event("down worker 3") && worker->wait_for_event("down coordinator"));
  EXPECT_THAT(worker->reasons(), ElementsAre(HasSubstr("coordinator is cut off")));
  hosts_[1].gateway->set_routes(routes_of(1));
  const auto next = hosts_[1].start(kCoordinator);
  ASSERT_TRUE(next->wait_for_event("up worker 3"));

  // At last the worker's own host leads, and the link needs no gateway.
  const auto local = hosts_[2].start(kCoordinator);
  places_[kCoordinator] = 2;
  hosts_[1].gateway->set_routes(routes_of(1));
  EXPECT_TRUE(local->wait_for_event("up worker 3"));
}

// The first gateway keeps its connection open and says nothing, like a machine without a cable.
TEST_F(GatewayTest, ReplacesAChannelThatHasGoneSilent) {
  hosts_[0].is_frozen = true;
  hosts_[2].gateway->send(0, "before");
  ASSERT_TRUE(hosts_[0].messages.wait_for(1));
  const Host healed("127.0.0.1:0", hosts_[0].identity);
  Routes routes = routes_of(2);
  routes.peers[0] = healed.as_peer(0);
  healed.gateway->set_routes(routes_of(0));
  hosts_[2].gateway->set_routes(routes);
  EXPECT_TRUE(eventually([&] {
    hosts_[2].gateway->send(0, "after");
    return !healed.messages.all().empty();
  }));
}

// In each case the third host's own gateway is made to agree with the lie.
TEST_F(GatewayTest, AHostSpeaksOnlyForItsOwnNodes) {
  const auto is_refused = [&](NodeId from, NodeId to, const Routes& routes) {
    hosts_[2].gateway->set_routes(routes);
    const auto victim = hosts_[0].start(to);
    const auto liar = hosts_[2].start(from);
    liar->connect(to, "");
    EXPECT_TRUE(eventually([&] { return !liar->log().empty() || !liar->events().empty(); }));
    return victim->events().empty() && victim->counters().bytes_in == 0;
  };
  const auto lying = [&](NodeId node, HostId host) {
    const auto truth = places_;
    places_[node] = host;
    Routes routes = routes_of(2);
    places_ = truth;
    return routes;
  };
  EXPECT_TRUE(is_refused(kCoordinator, kServer, lying(kCoordinator, 2)));
  EXPECT_TRUE(is_refused(worker_node({9}), kServer, lying(worker_node({9}), 2)));
  EXPECT_TRUE(is_refused(kWorker, server_node(1), lying(server_node(1), 0)));  // It is left over.
  Routes other_key = routes_of(2);
  other_key.peers[0].key = hosts_[1].identity.fingerprint();
  other_key.peers[1].key = "gone";
  EXPECT_TRUE(is_refused(kWorker, kServer, other_key));
  EXPECT_FALSE(is_refused(kWorker, kServer, routes_of(2)));
}

TEST_F(GatewayTest, AFloodOfIdleConnectionsEvictsOnlyItself) {
  testing::allow_many_sockets();
  const std::string address = hosts_[0].gateway->address();
  auto proven = ask_and_wait({.token = "token"});
  const auto deadline = std::chrono::steady_clock::now() + kOpeningTimeout;
  const RawSocket slow = RawSocket::connected(address);
  std::vector<RawSocket> flood;
  for (int i = 0; i < 1000; ++i) flood.push_back(RawSocket::connected(address, "127.0.0.2"));
  ASSERT_TRUE(flood.back().good());
  EXPECT_EQ(ask({.token = "token"}), "who: guest at 127.0.0.1");
  // On a busy machine, the slow connection may have missed its own deadline by now.
  EXPECT_TRUE(!slow.has_ended() || std::chrono::steady_clock::now() >= deadline);
  EXPECT_TRUE(flood.front().has_ended());
  EXPECT_THAT(hosts_[0].warnings.all(), ElementsAre(HasSubstr("127.0.0.2"), HasSubstr("100")));

  // A connection with the token is safe even from a flood at its own address.
  for (int i = 0; i < 1000; ++i) flood.push_back(RawSocket::connected(address));
  EXPECT_EQ(ask({.token = "token"}), "who: guest at 127.0.0.1");
  EXPECT_EQ(proven.wait_for(0s), std::future_status::timeout);
  change_token();
}

TEST_F(GatewayTest, BoundsWhatOneCallerTakes) {
  EXPECT_THAT(ask({.token = "token"}, "flood"), HasSubstr("too large"));
  EXPECT_THAT(ask({.token = "token"}, std::string(300'000, 'x')), HasSubstr("too large"));
  std::vector<std::future<std::string>> waiting;
  for (int i = 0; i < 64; ++i) waiting.push_back(ask_and_wait({.token = "token"}));
  EXPECT_THAT(ask({.token = "token"}), HasSubstr("too many connections"));
  EXPECT_EQ(ask({.identity = owner_}), "who: owner at 127.0.0.1");
  change_token();
}

TEST_F(GatewayTest, AnExpelledKeyAndAnOldTokenAreOutAtOnce) {
  const auto server = hosts_[0].start(kServer);
  const auto worker = hosts_[2].start(kWorker);
  worker->connect(kServer, "");
  hosts_[2].gateway->send(0, "before");
  ASSERT_TRUE(server->wait_for_event("up worker 3") && hosts_[0].messages.wait_for(1));
  auto guest = ask_and_wait({.token = "token"});
  auto host = ask_and_wait({.identity = hosts_[2].identity});

  Routes routes = routes_of(0);
  routes.peers.pop_back();
  routes.token = "new token";
  hosts_[0].gateway->send(2, "you are expelled");
  hosts_[0].gateway->set_routes(routes);
  EXPECT_THAT(guest.get(), HasSubstr("closed the connection"));
  EXPECT_THAT(host.get(), HasSubstr("closed the connection"));
  EXPECT_TRUE(server->wait_for_event("down worker 3"));
  EXPECT_TRUE(hosts_[2].messages.wait_for(1));
  hosts_[2].gateway->send(0, "after");
  EXPECT_THAT(ask({.token = "token"}), HasSubstr("does not know this token"));
  EXPECT_THAT(ask({.identity = hosts_[2].identity}), HasSubstr("does not know this key"));
  EXPECT_EQ(ask({.token = "new token"}), "who: guest at 127.0.0.1");
  EXPECT_THAT(hosts_[0].messages.all(), ElementsAre("2: before"));
  EXPECT_THAT(server->events(), ElementsAre("up worker 3", "down worker 3"));
}

TEST(Sockets, AreFilesInAFolderThatOthersCannotEnter) {
  namespace fs = std::filesystem;
  const Host host;
  const auto server = host.start(kServer);
  EXPECT_TRUE(fs::is_socket(host.sockets + "/server-0"));
  EXPECT_EQ(fs::status(host.sockets).permissions(), fs::perms::owner_all);
  fs::permissions(host.sockets, fs::perms::others_exec, fs::perm_options::add);
  GatewayOptions options;
  options.identity = host.identity;
  options.sockets = host.sockets;
  EXPECT_THAT(Gateway::open(options).error().what, HasSubstr("other users may enter"));
}

TEST(PayloadLimit, AServerTakesNoMoreThanItsShardNeeds) {
  Node server(testing::options_of(kServer));
  Node coordinator(testing::options_of(kCoordinator));
  coordinator.connect(kServer, server.listen(testing::unix_address()));
  ASSERT_TRUE(coordinator.wait_for_event("up server 0"));
  protocol::Configure configure;
  configure.count = 1000;
  configure.optimizer_configs.emplace_back();
  configure.parts.emplace_back().count = 1000;
  coordinator.send(kServer, configure);
  coordinator.send(kServer, protocol::Initialise{}, coordinator.pool.take(70'000'000));
  ASSERT_TRUE(server.wait_for_event("down coordinator"));
  EXPECT_THAT(server.reasons(), ElementsAre(HasSubstr("a payload of 70000000 bytes, more than")));
  EXPECT_EQ(server.pool.statistics().taken, 0U);
}

}  // namespace gateway_test
}  // namespace paceline::net
