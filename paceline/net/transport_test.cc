#include "paceline/net/transport.h"

#include <cstring>
#include <filesystem>
#include <fstream>
#include <set>
#include <string>

#include <fcntl.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/base/random.h"
#include "paceline/base/text.h"
#include "paceline/protocol/frame.h"
#include "tests/fixtures/net/raw_socket.h"
#include "tests/fixtures/net/test_node.h"

namespace paceline::net {
namespace transport_test {

using ::testing::ElementsAre;
using ::testing::HasSubstr;
using testing::Node;
using testing::options_of;
using testing::RawSocket;

constexpr NodeId kServer = server_node(0);
constexpr NodeId kWorker = worker_node(WorkerId{3});

Payload random_payload(BufferPool& pool, std::size_t size, std::uint64_t seed) {
  Rng rng(seed);
  const MutablePayload payload = pool.take(size);
  const auto bytes = payload->bytes();
  for (std::size_t i = 0; i + 8 <= size; i += 8) {
    const std::uint64_t value = rng.next();
    std::memcpy(bytes.data() + i, &value, 8);
  }
  for (std::size_t i = size / 8 * 8; i < size; ++i) bytes[i] = std::byte{1};
  return payload;
}

bool same_bytes(const Payload& a, const Payload& b) {
  return size_of(a) == size_of(b) &&
         (size_of(a) == 0 || std::memcmp(a->bytes().data(), b->bytes().data(), size_of(a)) == 0);
}

TEST(TransportContract, DeliversMessagesInOrderBothWays) {
  Node server(options_of(kServer));
  Node worker(options_of(kWorker));
  const std::string address = server.listen(testing::unix_address());
  worker.connect(kServer, address);
  ASSERT_TRUE(worker.wait_for_event("up server 0"));
  ASSERT_TRUE(server.wait_for_event("up worker 3"));

  constexpr std::uint64_t kMessages = 1000;
  const auto talk = [](NodeId to) {
    return [to](Transport& t) {
      for (std::uint64_t i = 0; i < kMessages; ++i) t.send(to, protocol::Ping{i});
    };
  };
  worker.on_loop(talk(kServer));
  server.on_loop(talk(kWorker));
  ASSERT_TRUE(server.wait_for_messages(kMessages));
  ASSERT_TRUE(worker.wait_for_messages(kMessages));
  for (Node* node : {&server, &worker}) {
    const auto got = node->got();
    ASSERT_EQ(got.size(), kMessages);
    for (std::uint64_t i = 0; i < kMessages; ++i) {
      ASSERT_EQ(got[i].message, protocol::Message{protocol::Ping{i}});
      ASSERT_EQ(got[i].from, node == &server ? kWorker : kServer);
      ASSERT_EQ(got[i].payload, nullptr);
    }
  }
  EXPECT_EQ(server.counters().unauthenticated, 0U);
}

TEST(TransportContract, CarriesPayloadsOfAnySizeWhole) {
  Node server(options_of(kServer));
  Node worker(options_of(kWorker));
  worker.connect(kServer, server.listen(testing::unix_address()));
  ASSERT_TRUE(worker.wait_for_event("up server 0"));
  ASSERT_TRUE(server.wait_for_event("up worker 3"));

  std::vector<Payload> sent;
  std::size_t bytes = 0;
  constexpr std::size_t kSizes[] = {20'000'000, 0, 1, 65'536, 3, 40'000, 1'000'003, 8, 2'000'000};
  for (const std::size_t size : kSizes) {
    sent.push_back(size == 0 ? nullptr : random_payload(worker.pool, size, size));
    bytes += size;
  }
  const auto send_all = [&](NodeId to) {
    return [&sent, to](Transport& t) {
      for (const Payload& payload : sent) t.send(to, protocol::Initialise{}, payload);
    };
  };
  worker.on_loop(send_all(kServer));
  server.on_loop(send_all(kWorker));  // both ways at once: neither may wait for the other
  for (Node* node : {&server, &worker}) {
    ASSERT_TRUE(node->wait_for_messages(sent.size()));
    const auto got = node->got();
    for (std::size_t i = 0; i < sent.size(); ++i) {
      EXPECT_TRUE(same_bytes(got[i].payload, sent[i])) << i;
    }
    EXPECT_EQ(node->counters().payload_bytes_in, bytes);
    EXPECT_EQ(node->counters().payload_bytes_out, bytes);
    const std::size_t copied = bytes - kSizes[0] - kSizes[8];
    EXPECT_GT(node->counters().bytes_in, copied);
    EXPECT_LT(node->counters().bytes_in, copied + 10'000);
    EXPECT_TRUE(node->wait([&] { return node->counters().bytes_out > copied; }));
  }
}

TEST(TransportContract, NoticesADeadPeerAndReachesItsSuccessor) {
  auto server = std::make_unique<Node>(options_of(kServer));
  Node worker(options_of(kWorker));
  const std::string address = server->listen(testing::unix_address());
  worker.connect(kServer, address);
  ASSERT_TRUE(worker.wait_for_event("up server 0"));
  server.reset();
  ASSERT_TRUE(worker.wait_for_event("down server 0"));
  EXPECT_THAT(worker.reasons()[0], HasSubstr("server 0"));

  worker.send(kServer, protocol::Ping{1});  // nobody is there: gone without a word
  server = std::make_unique<Node>(options_of(kServer));
  EXPECT_EQ(server->listen(address), address);
  ASSERT_TRUE(worker.wait_for_event("up server 0", 2));
  worker.send(kServer, protocol::Ping{2});
  ASSERT_TRUE(server->wait_for_messages(1));
  EXPECT_EQ(server->got()[0].message, protocol::Message{protocol::Ping{2}});
}

// The caller may be there before the one it calls, and the caller may die too.
TEST(TransportContract, ComesUpInAnyOrderAndSeesTheCallerGo) {
  std::string address = testing::unix_address();
  {
    Node first(options_of(kServer));
    address = first.listen(address);
  }
  auto worker = std::make_unique<Node>(options_of(kWorker));
  worker->connect(kServer, address);
  ASSERT_TRUE(worker->wait_for_log("server 0 at "));  // not there
  Node server(options_of(kServer));
  server.listen(address);
  ASSERT_TRUE(server.wait_for_event("up worker 3"));
  ASSERT_TRUE(worker->wait_for_event("up server 0"));
  worker.reset();
  ASSERT_TRUE(server.wait_for_event("down worker 3"));
  EXPECT_THAT(server.reasons()[0], HasSubstr("worker 3"));
  EXPECT_EQ(server.counters().unauthenticated, 0U);
}

TEST(TransportContract, WhoeverDoesNotKnowTheSecretChangesNothingButACounter) {
  Node server(options_of(kServer));
  const std::string address = server.listen(testing::unix_address());
  TransportOptions wrong = options_of(kWorker);
  wrong.secret = testing::secret_of(2);
  Node intruder(wrong);
  intruder.connect(kServer, address);
  ASSERT_TRUE(intruder.wait_for_log("start all processes with the same secret"));
  ASSERT_TRUE(server.wait_for_unauthenticated(1));
  ASSERT_TRUE(server.wait_for_log("does not know this job's secret"));
  EXPECT_TRUE(server.events().empty());
  EXPECT_TRUE(intruder.events().empty());
  EXPECT_EQ(server.counters().links, 0U);

  Node worker(options_of(kWorker));
  worker.connect(kServer, address);
  EXPECT_TRUE(worker.wait_for_event("up server 0"));
}

// It is not only the server that must be sure: a worker tells nobody anything who took its port.
TEST(TransportContract, TheCallerRefusesWhoeverDoesNotKnowTheSecret) {
  TransportOptions wrong = options_of(kServer);
  wrong.secret = testing::secret_of(2);
  Node impostor(wrong);
  Node worker(options_of(kWorker));
  worker.connect(kServer, impostor.listen(testing::unix_address()));
  ASSERT_TRUE(worker.wait_for_log("start all processes with the same secret"));
  ASSERT_TRUE(impostor.wait_for_unauthenticated(2));
  EXPECT_TRUE(worker.events().empty());
}

TEST(TransportContract, RefusesAnotherProcessAtTheAddress) {
  Node other(options_of(server_node(7)));
  Node worker(options_of(kWorker));
  worker.connect(kServer, other.listen(testing::unix_address()));
  ASSERT_TRUE(worker.wait_for_log("server 7"));
  ASSERT_TRUE(other.wait_for_unauthenticated(1));
  EXPECT_TRUE(worker.events().empty());
  EXPECT_TRUE(other.events().empty());
}

TEST(TransportContract, RefusesAnotherJob) {
  Node server(options_of(kServer));
  TransportOptions other = options_of(kWorker);
  other.job = "job-2";
  Node worker(other);
  worker.connect(kServer, server.listen(testing::unix_address()));
  ASSERT_TRUE(worker.wait_for_log("another job"));
  ASSERT_TRUE(server.wait_for_unauthenticated(1));
  EXPECT_TRUE(server.events().empty());
}

TEST(TransportContract, RandomBytesChangeNothingButACounter) {
  Node server(options_of(kServer));
  Node worker(options_of(kWorker));
  const std::string address = server.listen(testing::unix_address());
  worker.connect(kServer, address);
  ASSERT_TRUE(server.wait_for_event("up worker 3"));
  ASSERT_TRUE(worker.wait_for_event("up server 0"));

  Rng rng(6);
  constexpr std::uint64_t kIntruders = 40;
  for (std::uint64_t i = 0; i < kIntruders; ++i) {
    std::string bytes(8 + rng.below(4000), '\0');
    for (char& c : bytes) c = static_cast<char>(rng.below(256));
    RawSocket intruder = RawSocket::connected(address);
    ASSERT_TRUE(intruder.good());
    intruder.write(bytes);
    EXPECT_EQ(intruder.rest(), "");  // closed without an answer
  }
  ASSERT_TRUE(server.wait_for_unauthenticated(kIntruders));
  EXPECT_EQ(server.counters().unauthenticated, kIntruders);
  EXPECT_THAT(server.events(), ElementsAre("up worker 3"));
  worker.send(kServer, protocol::Ping{1});
  EXPECT_TRUE(server.wait_for_messages(1));
  EXPECT_EQ(server.got().size(), 1U);
}

TEST(TransportContract, AHalfHandshakeEndsInTime) {
  TransportOptions hasty = options_of(kServer);
  hasty.handshake_timeout = std::chrono::milliseconds(50);
  Node server(hasty);
  const std::string address = server.listen(testing::unix_address());
  RawSocket silent = RawSocket::connected(address);
  EXPECT_EQ(silent.rest(), "");
  RawSocket half = RawSocket::connected(address);
  const auto hello =
      protocol::Handshake::initiator({kWorker, "job-1", testing::secret_of(1)}, kServer, {})
          .begin();
  half.write(std::string_view(hello).substr(0, 50));
  half.rest();
  ASSERT_TRUE(server.wait_for_unauthenticated(2));
  EXPECT_TRUE(server.events().empty());
}

// The same on the calling side: whoever accepts and says nothing is given up, and called again.
TEST(TransportContract, ASilentListenerIsGivenUp) {
  TransportOptions hasty = options_of(kWorker);
  hasty.handshake_timeout = std::chrono::milliseconds(50);
  Node worker(hasty);
  TransportOptions slow = options_of(kServer);
  Node server(slow);
  const std::string address = server.listen(testing::unix_address());
  std::promise<void> go_on;
  ASSERT_TRUE(server.loop.post([wait = go_on.get_future().share()] { wait.wait(); }));
  worker.connect(kServer, address);
  EXPECT_TRUE(worker.wait_for_log("in time"));
  go_on.set_value();
  EXPECT_TRUE(worker.wait_for_event("up server 0"));
}

// A flood of connections that prove nothing: the oldest go, so that a peer still comes in.
TEST(TransportContract, UnauthenticatedPeersDoNotKeepAPeerOut) {
  TransportOptions tight = options_of(kServer);
  tight.max_unauthenticated = 4;
  tight.handshake_timeout = testing::kDeadline;
  Node server(tight);
  const std::string address = server.listen(testing::unix_address());
  std::vector<RawSocket> intruders;
  for (int i = 0; i < 20; ++i) {
    intruders.push_back(RawSocket::connected(address));
    ASSERT_TRUE(intruders.back().good());
  }
  ASSERT_TRUE(server.wait_for_unauthenticated(16));
  EXPECT_EQ(intruders[0].rest(), "");
  Node worker(options_of(kWorker));
  worker.connect(kServer, address);
  EXPECT_TRUE(worker.wait_for_event("up server 0"));
  EXPECT_EQ(server.counters().unauthenticated, 17U);
}

TEST(TransportContract, ANewerConnectionOfTheSameNodeTakesTheOldOnesPlace) {
  Node server(options_of(kServer));
  const std::string address = server.listen(testing::unix_address());
  TransportOptions patient = options_of(kWorker);
  patient.retry_first = testing::kDeadline;  // the old one does not come back
  Node old(patient);
  old.connect(kServer, address);
  ASSERT_TRUE(server.wait_for_event("up worker 3"));
  Node successor(options_of(kWorker));
  successor.connect(kServer, address);
  ASSERT_TRUE(server.wait_for_event("up worker 3", 2));
  EXPECT_THAT(server.events(), ElementsAre("up worker 3", "down worker 3", "up worker 3"));
  EXPECT_THAT(server.reasons(), ElementsAre(HasSubstr("newer connection")));
  ASSERT_TRUE(old.wait_for_event("down server 0"));
  server.send(kWorker, protocol::Ping{5});
  EXPECT_TRUE(successor.wait_for_messages(1));
  EXPECT_TRUE(old.got().empty());
}

TEST(TransportContract, AFullQueueBreaksTheLinkWithAReason) {
  for (const bool by_bytes : {false, true}) {
    TransportOptions tight = options_of(kServer);
    if (by_bytes) {
      tight.max_queued_bytes = 50'000'000;
    } else {
      tight.max_queued_messages = 50;
    }
    Node server(tight);
    Node worker(options_of(kWorker));
    worker.connect(kServer, server.listen(testing::unix_address()));
    ASSERT_TRUE(server.wait_for_event("up worker 3"));
    const Payload payload = random_payload(server.pool, 1'000'000, 1);
    server.on_loop([&](Transport& t) {  // no turn of the loop between: nothing gets away
      for (int i = 0; i < 40; ++i) t.send(kWorker, protocol::Probe{}, payload);
      EXPECT_TRUE(t.linked(kWorker));
      for (int i = 0; i < 40; ++i) t.send(kWorker, protocol::Probe{}, payload);
      EXPECT_FALSE(t.linked(kWorker));
    });
    ASSERT_TRUE(server.wait_for_event("down worker 3"));
    EXPECT_THAT(server.reasons()[0], HasSubstr("too slow"));
    EXPECT_TRUE(server.wait_for_event("up worker 3", 2));  // the caller comes back
    EXPECT_LE(server.counters().payload_bytes_out, 60 * size_of(payload));
  }
}

// The bound is for what waits, not for what has ever been sent.
TEST(TransportContract, WhatIsWrittenNoLongerCountsForTheQueue) {
  TransportOptions tight = options_of(kServer);
  tight.max_queued_bytes = 1'000'000;
  Node server(tight);
  Node worker(options_of(kWorker));
  worker.connect(kServer, server.listen(testing::unix_address()));
  ASSERT_TRUE(server.wait_for_event("up worker 3"));
  const Payload payload = random_payload(server.pool, 400'000, 1);
  for (std::size_t i = 1; i <= 20; ++i) {
    server.on_loop([&](Transport& t) {
      t.send(kWorker, protocol::Probe{}, payload);
      t.send(kWorker, protocol::Probe{}, payload);
    });
    ASSERT_TRUE(worker.wait_for_messages(2 * i));
    ASSERT_TRUE(server.wait([&] { return server.counters().bytes_out > 800'000 * i; }));
  }
  EXPECT_THAT(server.events(), ElementsAre("up worker 3"));
}

// A single message may be larger than the bound: it must be possible to send it at all.
TEST(TransportContract, OneMessageAlwaysFitsTheQueue) {
  TransportOptions tight = options_of(kServer);
  tight.max_queued_bytes = 10;
  Node server(tight);
  Node worker(options_of(kWorker));
  worker.connect(kServer, server.listen(testing::unix_address()));
  ASSERT_TRUE(server.wait_for_event("up worker 3"));
  ASSERT_TRUE(server.wait([&] {  // its own handshake has left the queue
    return server.counters().bytes_out >= protocol::kHelloBytes + protocol::kProofBytes;
  }));
  server.send(kWorker, protocol::Probe{}, random_payload(server.pool, 100'000, 1));
  EXPECT_TRUE(worker.wait_for_messages(1));
}

TEST(TransportContract, RefusesToSendWhatNobodyWouldTake) {
  TransportOptions tight = options_of(kServer);
  tight.limits.payload_bytes = 1000;
  Node server(tight);
  Node worker(options_of(kWorker));
  worker.connect(kServer, server.listen(testing::unix_address()));
  ASSERT_TRUE(server.wait_for_event("up worker 3"));
  server.send(kWorker, protocol::Probe{}, random_payload(server.pool, 1001, 1));
  ASSERT_TRUE(server.wait_for_event("down worker 3"));
  EXPECT_THAT(server.reasons()[0], HasSubstr("limits"));
}

// Else the sender would see a link that breaks for no reason, and send the same again for ever.
TEST(TransportContract, WhoCannotReadAMessageTellsItsSenderWhy) {
  TransportOptions tight = options_of(kServer);
  tight.limits.head_bytes = 100;
  Node server(tight);
  Node worker(options_of(kWorker));
  worker.connect(kServer, server.listen(testing::unix_address()));
  ASSERT_TRUE(worker.wait_for_event("up server 0"));
  worker.send(kServer, protocol::Finish{.why = std::string(500, 'x')});
  ASSERT_TRUE(worker.wait_for_event("down server 0"));
  ASSERT_TRUE(server.wait_for_event("down worker 3"));
  EXPECT_THAT(worker.reasons()[0], HasSubstr("refused: server 0 could not read"));
  EXPECT_THAT(worker.reasons()[0], HasSubstr("more than 100"));
  EXPECT_THAT(server.reasons()[0], HasSubstr("refused: worker 3 sent a message of"));
  EXPECT_TRUE(worker.wait_for_event("up server 0", 2)) << "it may have other things to say";
}

// A proven peer gone mad is cut off before its payload takes memory.
TEST(TransportContract, APayloadAboveTheLimitBreaksTheLink) {
  TransportOptions tight = options_of(kServer);
  tight.limits.payload_bytes = 1000;
  Node server(tight);
  Node worker(options_of(kWorker));
  worker.connect(kServer, server.listen(testing::unix_address()));
  ASSERT_TRUE(worker.wait_for_event("up server 0"));
  worker.send(kServer, protocol::Probe{}, random_payload(worker.pool, 1001, 1));
  ASSERT_TRUE(server.wait_for_event("down worker 3"));
  EXPECT_THAT(server.reasons()[0], HasSubstr("payload"));
  EXPECT_TRUE(server.got().empty());
  EXPECT_EQ(server.pool.statistics().taken, 0U);
}

TEST(TransportContract, DisconnectSendsWhatWasSaidAndStaysAway) {
  Node server(options_of(kServer));
  Node worker(options_of(kWorker));
  worker.connect(kServer, server.listen(testing::unix_address()));
  ASSERT_TRUE(worker.wait_for_event("up server 0"));
  ASSERT_TRUE(server.wait_for_event("up worker 3"));
  const Payload payload = random_payload(worker.pool, 5'000'000, 1);
  worker.on_loop([&](Transport& t) {
    t.send(kServer, protocol::Probe{1}, payload);
    t.send(kServer, protocol::Goodbye{});
    t.disconnect(kServer);
    EXPECT_FALSE(t.linked(kServer));
    t.send(kServer, protocol::Ping{2});
  });
  ASSERT_TRUE(server.wait_for_event("down worker 3"));
  ASSERT_EQ(server.got().size(), 2U);
  EXPECT_TRUE(same_bytes(server.got()[0].payload, payload));
  EXPECT_EQ(server.got()[1].message, protocol::Message{protocol::Goodbye{}});
  EXPECT_THAT(worker.events(), ElementsAre("up server 0"));  // it asked for it
  EXPECT_EQ(server.counters().links, 1U);
}

TEST(TransportContract, DisconnectInTheMiddleOfWhatIsReceived) {
  Node server(options_of(kServer));
  Node worker(options_of(kWorker));
  worker.on_message = [&](NodeId from, const protocol::Message&, const Payload&) {
    worker.on_loop_now([from](Transport& t) { t.disconnect(from); });
  };
  worker.connect(kServer, server.listen(testing::unix_address()));
  ASSERT_TRUE(server.wait_for_event("up worker 3"));
  server.on_loop([](Transport& t) {
    for (int i = 0; i < 10; ++i) t.send(kWorker, protocol::Ping{});
  });
  ASSERT_TRUE(server.wait_for_event("down worker 3"));
  ASSERT_TRUE(worker.wait_for_messages(1));
  EXPECT_EQ(worker.got().size(), 1U);
}

TEST(TransportContract, AnotherAddressForAPeerIsTaken) {
  Node server(options_of(kServer));
  Node worker(options_of(kWorker));
  std::string gone;
  {
    Node first(options_of(kServer));
    gone = first.listen(testing::unix_address());
  }
  worker.connect(kServer, gone);
  worker.connect(kServer, server.listen(testing::unix_address()));
  EXPECT_TRUE(worker.wait_for_event("up server 0"));
}

TEST(TransportContract, FlushWaitsUntilAllIsWithTheSystem) {
  Node server(options_of(kServer));
  auto worker = std::make_unique<Node>(options_of(kWorker));
  worker->connect(kServer, server.listen(testing::unix_address()));
  ASSERT_TRUE(worker->wait_for_event("up server 0"));
  ASSERT_TRUE(server.wait_for_event("up worker 3"));
  HeapPool heap;  // Never uses shared memory.
  const Payload payload = random_payload(heap, 30'000'000, 1);
  std::promise<std::uint64_t> flushed;
  worker->on_loop([&](Transport& t) {
    t.send(kServer, protocol::Probe{1}, payload);
    t.flush(testing::kDeadline, [&] { flushed.set_value(t.counters().bytes_out); });
  });
  EXPECT_GT(flushed.get_future().get(), size_of(payload));
  worker.reset();  // at once, as a process that ends
  ASSERT_TRUE(server.wait_for_event("down worker 3"));
  ASSERT_EQ(server.got().size(), 1U);
  EXPECT_TRUE(same_bytes(server.got()[0].payload, payload));
}

TEST(TransportContract, FlushGivesUpAtItsDeadline) {
  Node server(options_of(kServer));
  Node worker(options_of(kWorker));
  worker.connect(kServer, server.listen(testing::unix_address()));
  ASSERT_TRUE(worker.wait_for_event("up server 0"));
  ASSERT_TRUE(server.wait_for_event("up worker 3"));
  std::promise<void> go_on;
  ASSERT_TRUE(server.loop.post([wait = go_on.get_future().share()] { wait.wait(); }));
  HeapPool heap;  // Never uses shared memory.
  const Payload payload = random_payload(heap, 50'000'000, 1);
  std::promise<bool> flushed;
  worker.on_loop([&](Transport& t) {
    t.send(kServer, protocol::Probe{1}, payload);
    t.flush(std::chrono::milliseconds(20), [&] { flushed.set_value(t.linked(kServer)); });
  });
  EXPECT_TRUE(flushed.get_future().get());  // before the link is given up
  EXPECT_TRUE(server.got().empty());
  go_on.set_value();
}

// A program that a process starts does not keep its links open when it dies.
TEST(TransportContract, SocketsStayWithTheirProcess) {
  Node server(options_of(kServer));
  Node worker(options_of(kWorker));
  worker.connect(kServer, server.listen(testing::unix_address()));
  ASSERT_TRUE(worker.wait_for_event("up server 0"));
  ASSERT_TRUE(server.wait_for_event("up worker 3"));
  // By what the system says: asking the sockets themselves would race with their loops.
  int sockets = 0;
  for (int file = 3; file < 256; ++file) {
    std::error_code error;
    const auto what = std::filesystem::read_symlink(cat("/proc/self/fd/", file), error);
    if (error || !what.string().starts_with("socket:")) continue;
    std::ifstream info(cat("/proc/self/fdinfo/", file));
    std::string word;
    std::uint32_t flags = 0;
    while (info >> word && word != "flags:") {
    }
    if (!(info >> std::oct >> flags)) continue;  // closed meanwhile
    ++sockets;
    EXPECT_NE(flags & static_cast<std::uint32_t>(O_CLOEXEC), 0U) << file;
  }
  EXPECT_GE(sockets, 3);  // one listens, two are the link's ends
}

// Every link is busy both ways and dialed again while all stops: nothing hangs, nothing is touched
// afterwards (the sanitizers look).
TEST(TransportContract, StopsInTheMiddleOfEverything) {
  for (int round = 0; round < 5; ++round) {
    Node server(options_of(kServer));
    std::vector<std::unique_ptr<Node>> workers;
    const std::string address = server.listen(testing::unix_address());
    for (std::uint32_t i = 0; i < 4; ++i) {
      workers.push_back(std::make_unique<Node>(options_of(worker_node(WorkerId{i}))));
      workers.back()->connect(kServer, address);
      workers.back()->connect(kCoordinator, address);  // is not there: refused for ever
    }
    for (std::uint32_t i = 0; i < 4; ++i) {
      const NodeId worker = worker_node(WorkerId{i});
      ASSERT_TRUE(workers[i]->wait_for_event("up server 0"));
      ASSERT_TRUE(server.wait_for_event("up " + to_string(worker)));
      const Payload payload = random_payload(server.pool, 3'000'000, 1);
      workers[i]->send(kServer, protocol::Initialise{}, payload);
      server.on_loop([&](Transport& t) { t.send(worker, protocol::Initialise{}, payload); });
    }
    if (round % 2 == 0) workers.clear();
    server.stop();
  }
}

// ---- a peer that is there and does not move: by a socket that we drive by hand ----

// Plays a proven worker on a plain socket, up to the end of the handshake.
RawSocket authenticated_worker(const std::string& address) {
  RawSocket socket = RawSocket::connected(address);
  protocol::Nonce nonce{};
  nonce[0] = std::byte{9};
  auto handshake =
      protocol::Handshake::initiator({kWorker, "job-1", testing::secret_of(1)}, kServer, nonce);
  socket.write(handshake.begin());
  while (handshake.wanted() > 0) {
    const std::string bytes = socket.read(handshake.wanted());
    if (bytes.empty()) break;
    const auto outcome = handshake.receive(std::as_bytes(std::span(bytes)));
    EXPECT_FALSE(outcome.error);
    socket.write(outcome.send);
  }
  EXPECT_TRUE(handshake.done());
  return socket;
}

class StalledPeer : public ::testing::Test {
 protected:
  static TransportOptions hasty() {
    TransportOptions options = options_of(kServer);
    options.link_timeout = std::chrono::milliseconds(200);
    return options;
  }
};

TEST_F(StalledPeer, ThatTakesNoBytesLosesItsLink) {
  Node server(hasty());
  const RawSocket worker = authenticated_worker(server.listen(testing::unix_address()));
  ASSERT_TRUE(server.wait_for_event("up worker 3"));
  server.send(kWorker, protocol::Probe{}, random_payload(server.pool, 30'000'000, 1));
  ASSERT_TRUE(server.wait_for_event("down worker 3"));
  EXPECT_THAT(server.reasons()[0], HasSubstr("worker 3"));
}

TEST_F(StalledPeer, ThatStopsWithinAMessageLosesItsLink) {
  Node server(hasty());
  RawSocket worker = authenticated_worker(server.listen(testing::unix_address()));
  worker.write(protocol::encode_frame(protocol::Initialise{}, 1000) + "only a part");
  ASSERT_TRUE(server.wait_for_event("down worker 3"));
  EXPECT_THAT(server.reasons()[0], HasSubstr("in the middle"));
}

TEST_F(StalledPeer, ThatHasNothingToSayKeepsItsLink) {
  Node server(hasty());
  RawSocket worker = authenticated_worker(server.listen(testing::unix_address()));
  ASSERT_TRUE(server.wait_for_event("up worker 3"));
  std::promise<void> later;
  server.on_loop([&](Transport&) {
    server.loop.set_timer_on_loop(1, server.loop.now() + std::chrono::milliseconds(600),
                                  [&later] { later.set_value(); });
  });
  later.get_future().wait();
  worker.write(protocol::encode_frame(protocol::Ping{7}, 0));
  EXPECT_TRUE(server.wait_for_messages(1));
  EXPECT_THAT(server.events(), ElementsAre("up worker 3"));
}

TEST(TransportContract, DeliversThePeersLastWordsAlthoughAWriteToItFails) {
  Node server(options_of(kServer));
  RawSocket worker = authenticated_worker(server.listen(testing::unix_address()));
  ASSERT_TRUE(server.wait_for_event("up worker 3"));
  server.on_loop([&](Transport& transport) {
    constexpr std::size_t kBytes = 100'000;  // More than one read takes.
    worker.write(protocol::encode_frame(protocol::Initialise{}, kBytes) + std::string(kBytes, 'x'));
    worker.write(protocol::encode_frame(protocol::Goodbye{}, 0));
    worker.close();
    transport.send(kWorker, protocol::Ping{}, nullptr);
  });
  ASSERT_TRUE(server.wait_for_event("down worker 3"));
  EXPECT_EQ(server.got().size(), 2U);
}

TEST_F(StalledPeer, ThatSpeaksNonsenseLosesItsLink) {
  Node server(hasty());
  const std::string address = server.listen(testing::unix_address());
  RawSocket worker = authenticated_worker(address);
  worker.write("this is no frame, whatever it is");
  ASSERT_TRUE(server.wait_for_event("down worker 3"));
  EXPECT_THAT(server.reasons()[0], HasSubstr("magic"));
  // This frame is whole, but its Ping ends in the middle of a varint.
  RawSocket again = authenticated_worker(address);
  std::string frame = protocol::encode_frame(protocol::Ping{}, 0);
  frame.back() = '\x80';
  again.write(frame);
  ASSERT_TRUE(server.wait_for_event("down worker 3", 2));
  EXPECT_THAT(server.reasons()[1], HasSubstr("Ping"));
  EXPECT_TRUE(server.got().empty());
  EXPECT_EQ(server.counters().unauthenticated, 0U);  // it had proven who it is
}

TEST_F(StalledPeer, ThatFalselyClaimsSharedMemoryLosesItsLink) {
  Node server(hasty());
  RawSocket worker = authenticated_worker(server.listen(testing::unix_address()));
  worker.write(protocol::encode_frame(protocol::Initialise{}, 1000, true));
  ASSERT_TRUE(server.wait_for_event("down worker 3"));
  EXPECT_THAT(server.reasons()[0], HasSubstr("without its shared memory"));
}

TEST(SharedPayloads, ToAFrozenPeerCoverABurstAreBoundedAndOutliveTheSender) {
  Node server(options_of(kServer));
  auto worker = std::make_unique<Node>(options_of(kWorker));
  worker->connect(kServer, server.listen(testing::unix_address()));
  ASSERT_TRUE(worker->wait_for_event("up server 0"));
  ASSERT_TRUE(server.wait_for_event("up worker 3"));
  std::promise<void> go_on;
  ASSERT_TRUE(server.loop.post([wait = go_on.get_future().share()] { wait.wait(); }));
  constexpr std::size_t kSize = 8U << 20U;
  constexpr std::size_t kCount = 26;
  for (std::size_t i = 0; i < kCount; ++i) {
    worker->send(kServer, protocol::Probe{i}, random_payload(worker->pool, kSize, i));
  }
  go_on.set_value();
  ASSERT_TRUE(server.wait_for_messages(kCount));
  worker.reset();
  const std::size_t shared = kCount - server.counters().bytes_in / kSize;
  EXPECT_GE(shared, 16U);
  EXPECT_LE(shared, 16U + 7) << "128 MiB, after the writes that a reading peer may have left";
  for (std::size_t i = 0; i < kCount; ++i) {
    EXPECT_TRUE(same_bytes(server.got()[i].payload, random_payload(server.pool, kSize, i))) << i;
  }
}

// ---- addresses ----

Error listen_error(const std::string& address) {
  Node node(options_of(kServer));
  const auto failed = node.on_loop([&](Transport& t) { return t.listen(address); });
  EXPECT_FALSE(failed) << address;
  return failed ? Error{} : failed.error();
}

TEST(TransportAddress, RefusesWhatIsNoAddress) {
  for (const std::string bad : {"", "7000", "host", "host:", "host:x", "host:65536", ":1", "::1:7",
                                "unix:", "host:-1", "host:1"}) {
    const Error error = listen_error(bad);
    EXPECT_EQ(error.code, Code::InvalidArgument) << bad;
    EXPECT_FALSE(error.fix.empty());
    Node node(options_of(kServer));
    EXPECT_FALSE(node.on_loop([&](Transport& t) { return t.connect(kWorker, bad); })) << bad;
  }
}

TEST(TransportAddress, ASuccessorTakesASocketOverButNoOtherFile) {
  const Error too_long = listen_error("unix:" + std::string(200, 'x'));
  EXPECT_EQ(too_long.code, Code::InvalidArgument);
  EXPECT_THAT(too_long.what, HasSubstr("103"));

  Node first(options_of(kServer));
  Node second(options_of(kServer));
  const std::string address = second.listen(first.listen(testing::unix_address()));
  first.stop();
  Node worker(options_of(kWorker));
  worker.connect(kServer, address);
  EXPECT_TRUE(second.wait_for_event("up worker 3"));

  const std::string file = testing::fresh_path();
  std::ofstream(file) << "a model";
  EXPECT_THAT(listen_error("unix:" + file).what, HasSubstr(file));
}

}  // namespace transport_test
}  // namespace paceline::net
