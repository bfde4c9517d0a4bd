// Links between two hosts, through their real gateways.
#include <algorithm>
#include <array>
#include <cstring>
#include <future>
#include <memory>
#include <vector>

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <sys/wait.h>
#include <unistd.h>

#include "paceline/base/random.h"
#include "paceline/net/handover.h"
#include "paceline/protocol/frame.h"
#include "tests/fixtures/net/raw_socket.h"
#include "tests/fixtures/net/test_host.h"

namespace paceline::net {
namespace tls_stream_test {

using ::testing::ElementsAre;
using ::testing::HasSubstr;
using testing::Node;

constexpr NodeId kServer = server_node(0);
constexpr NodeId kWorker = worker_node(WorkerId{3});

// Stops a node's loop while it exists.
class Freeze {
 public:
  explicit Freeze(Node& node) {
    std::promise<void> frozen;
    const std::future<void> is_frozen = frozen.get_future();
    EXPECT_TRUE(node.loop.post([frozen = std::make_shared<std::promise<void>>(std::move(frozen)),
                                over = over_.get_future().share()] {
      frozen->set_value();
      over.wait();
    }));
    is_frozen.wait();
  }
  ~Freeze() { over_.set_value(); }

 private:
  std::promise<void> over_;
};

// The worker's host only dials out.
class RemoteLink : public ::testing::Test {
 protected:
  RemoteLink() {
    leader_.gateway->set_routes(routes_of(0));
    follower_.gateway->set_routes(routes_of(1));
  }

  Routes routes_of(HostId self) const {
    return {.self = self,
            .peers = {leader_.as_peer(0), follower_.as_peer(1)},
            .host_of = [](NodeId node) { return std::optional<HostId>(node == kWorker ? 1 : 0); },
            .token = "token",
            .owner_key = {}};
  }
  void link(const TransportOptions& of_worker = testing::options_of(kWorker)) {
    worker_ = follower_.start(of_worker);
    worker_->connect(kServer, "");
    ASSERT_TRUE(worker_->wait_for_event("up server 0") && server_->wait_for_event("up worker 3"));
  }
  Payload noise(std::size_t size) {
    const MutablePayload payload = HeapPool().take(size);
    std::ranges::fill(payload->bytes(), std::byte{7});
    for (std::size_t i = 0; i < size; i += 1 + rng_.below(500)) {
      payload->bytes()[i] = static_cast<std::byte>(rng_.below(256));
    }
    return payload;
  }
  static bool are_equal(const Payload& a, const Payload& b) {
    return size_of(a) == size_of(b) &&
           std::memcmp(a->bytes().data(), b->bytes().data(), size_of(a)) == 0;
  }

  Rng rng_{1};
  testing::Host leader_;
  testing::Host follower_{""};
  std::unique_ptr<Node> server_ = leader_.start(kServer);
  std::unique_ptr<Node> worker_;
};

// The sizes lie on both sides of each limit: a record, the loop's share, a batch and a slice.
TEST_F(RemoteLink, CarriesPayloadsOfAnySizeInOrderBothWays) {
  link();
  std::vector<Payload> sent = {noise(9'000'000)};
  for (int i = 0; i < 200; ++i) sent.push_back(noise(1 + rng_.below(2U << rng_.below(20))));
  std::size_t bytes = 0;
  for (const Payload& payload : sent) {
    worker_->send(kServer, protocol::Initialise{}, payload);
    server_->send(kWorker, protocol::Initialise{}, payload);
    bytes += size_of(payload) + protocol::encode_frame(protocol::Initialise{}, 0).size();
  }
  bytes += protocol::kHelloBytes + protocol::kProofBytes;
  for (Node* node : {server_.get(), worker_.get()}) {
    ASSERT_TRUE(node->wait_for_messages(sent.size()));
    EXPECT_TRUE(std::ranges::equal(node->got(), sent, are_equal, &testing::Got::payload));
    EXPECT_EQ(node->counters().bytes_in, bytes);
    EXPECT_TRUE(node->wait([&] { return node->counters().bytes_out == bytes; }));
  }
}

TEST_F(RemoteLink, NeedsNoWorkOfTheGateway) {
  link();
  leader_.is_frozen = true;
  follower_.gateway->send(0, "freeze");
  ASSERT_TRUE(leader_.messages.wait_for(1));
  worker_->send(kServer, protocol::Initialise{}, noise(1'000'000));
  EXPECT_TRUE(server_->wait_for_messages(1));
}

TEST_F(RemoteLink, TellsAProcessWithAnotherSecretWhyItIsRefused) {
  TransportOptions options = testing::options_of(kWorker);
  options.secret = testing::secret_of(2);
  worker_ = follower_.start(options);
  worker_->connect(kServer, "");
  EXPECT_TRUE(worker_->wait_for_log("it has a different job secret"));
  EXPECT_TRUE(server_->events().empty());
}

// Bytes that arrive at a closed socket would reset the connection.
TEST_F(RemoteLink, DeliversTheLastWordsOfAProcessThatLeavesBytesUnread) {
  link();
  const Payload last = noise(200'000);  // Fills the receiver's window, but not the sender's buffer.
  server_->on_loop([&](Transport& transport) {
    std::promise<void> flushed;
    worker_->on_loop([&](Transport& t) {
      t.send(kServer, protocol::Initialise{}, last);
      t.flush(testing::kDeadline, [&] { flushed.set_value(); });
    });
    flushed.get_future().wait();
    worker_.reset();
    transport.send(kWorker, protocol::Ping{});
  });
  ASSERT_TRUE(server_->wait_for_event("down worker 3"));
  ASSERT_EQ(server_->got().size(), 1U);
  EXPECT_TRUE(are_equal(server_->got()[0].payload, last));
  EXPECT_THAT(server_->reasons(), ElementsAre("worker 3 closed the connection"));
}

TEST_F(RemoteLink, BreaksIfAFrozenPeerTakesNoBytes) {
  TransportOptions hasty = testing::options_of(kWorker);
  hasty.link_timeout = std::chrono::milliseconds(400);
  link(hasty);
  const Freeze freeze(*server_);
  worker_->send(kServer, protocol::Initialise{}, noise(30'000'000));
  ASSERT_TRUE(worker_->wait_for_event("down server 0"));
  EXPECT_THAT(worker_->reasons(), ElementsAre("server 0 no longer accepts data"));
}

TEST_F(RemoteLink, OfAnEvictedHostEndsAlthoughTheProcessHereIsFrozen) {
  link();
  {
    const Freeze freeze(*server_);
    worker_->send(kServer, protocol::Initialise{}, noise(30'000'000));
    Routes routes = routes_of(0);
    routes.peers.pop_back();
    leader_.gateway->set_routes(routes);
    ASSERT_TRUE(worker_->wait_for_event("down server 0"));
    EXPECT_THAT(worker_->reasons(), ElementsAre("server 0 closed the connection"));
  }
  ASSERT_TRUE(server_->wait_for_event("down worker 3"));
  EXPECT_THAT(server_->reasons(), ElementsAre(HasSubstr("worker 3 is cut off")));
  EXPECT_TRUE(server_->got().empty());
}

// The first child gets a link, forks a loader, and dies. The loader lives until the pipe closes.
TEST_F(RemoteLink, EndsWithItsProcessAlthoughAForkedOneHasItsSockets) {
  link();  // Both gateways have their routes now.
  worker_.reset();
  ASSERT_TRUE(server_->wait_for_event("down worker 3"));
  const std::string hello =
      protocol::Handshake::initiator({kWorker, "job-1", testing::secret_of(1)}, kServer, {})
          .begin();
  const Address gateway = parse_address(gateway_address(follower_.sockets)).value();
  sockaddr_un name{.sun_family = AF_UNIX};
  gateway.name.copy(name.sun_path, sizeof name.sun_path - 1);
  std::array<int, 2> ends{};
  ASSERT_EQ(pipe(ends.data()), 0);
  const os::Fd until_the_end(ends[1]);
  const pid_t child = fork();
  if (child == 0) {
    close(ends[1]);
    const int socket = ::socket(AF_UNIX, SOCK_STREAM, 0);
    char byte = 0;
    const bool is_handed_over =
        connect(socket, reinterpret_cast<sockaddr*>(&name), sizeof name) == 0 &&
        send(socket, hello.data(), hello.size(), 0) > 0 && recv(socket, &byte, 1, MSG_PEEK) == 1;
    if (fork() == 0) _exit(read(ends[0], &byte, 1) == 0 ? 0 : 1);
    _exit(is_handed_over ? 0 : 1);
  }
  close(ends[0]);
  int status = -1;
  waitpid(child, &status, 0);
  ASSERT_EQ(status, 0);
  ASSERT_TRUE(server_->wait_for_log("refused a connection"));
  EXPECT_THAT(server_->log(), ElementsAre(HasSubstr("closed the connection before")));
}

TEST(Handover, WithoutItsSocketNamesTheLikelyCause) {
  Node server(testing::options_of(kServer));
  auto gateway = testing::RawSocket::connected(server.listen(testing::unix_address()));
  gateway.write(encode_handover(
      {std::string(Handover::kSecretBytes, 's'), std::string(protocol::kHelloBytes, 'h')}));
  EXPECT_TRUE(server.wait_for_log("ulimit -n"));
}

}  // namespace tls_stream_test
}  // namespace paceline::net
