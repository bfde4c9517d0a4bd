#include "paceline/net/proxy.h"

#include <algorithm>
#include <chrono>
#include <memory>
#include <string>
#include <vector>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "paceline/base/text.h"
#include "paceline/net/raw_socket.h"
#include "paceline/net/test_node.h"
#include "paceline/net/tls.h"

namespace paceline::net {
namespace proxy_test {

using namespace std::chrono_literals;
using ::testing::HasSubstr;
using testing::Node;
using testing::options_of;
using testing::RawSocket;

constexpr NodeId kServer = server_node(0);
constexpr NodeId kWorker = worker_node(WorkerId{3});

class ProxyTest : public ::testing::Test {
 protected:
  ProxyTest() {
    auto proxy = Proxy::open(
        {.key = {"127.0.0.1:0", "token"},
         .answer = [](const std::string& question,
                      const std::string& from) { return cat(question, " from ", from); },
         .address_of = [this](NodeId node) { return node == kServer ? inside_ : std::string(); }});
    EXPECT_TRUE(proxy) << to_string(proxy.error());
    proxy_ = std::move(*proxy);
  }
  TransportOptions from_outside() const {
    TransportOptions options = options_of(kWorker);
    options.proxy = proxy_->address();
    options.tls = make_tls("token");
    return options;
  }

  std::string inside_ = testing::unix_address();
  std::unique_ptr<Proxy> proxy_;
};

TEST_F(ProxyTest, AnswersWhoeverHasTheToken) {
  const auto answer = request({proxy_->address(), "token"}, "{a question}", testing::kDeadline);
  ASSERT_TRUE(answer) << to_string(answer.error());
  EXPECT_EQ(*answer, "{a question} from 127.0.0.1");
}

TEST_F(ProxyTest, EachTroubleHasItsOwnSentence) {
  const auto why = [](const JoinToken& key, Duration timeout = 30s) {
    const auto answer = request(key, "{}", timeout);
    return answer ? "an answer" : to_string(answer.error());
  };
  EXPECT_THAT(why({proxy_->address(), "another"}), HasSubstr("does not know this token"));
  EXPECT_THAT(why({"127.0.0.1:1", "token"}), HasSubstr("nobody listens at 127.0.0.1:1"));
  EXPECT_THAT(why({"no-such-host.invalid:1", "token"}), HasSubstr("cannot be found"));
  Node silent(options_of(kServer));  // speaks, but no TLS
  EXPECT_THAT(why({silent.listen("127.0.0.1:0"), "token"}, 100ms), HasSubstr("127.0.0.1"));
}

TEST_F(ProxyTest, LeadsToTheProcessThatIsWanted) {
  Node server(options_of(kServer));
  Node worker(from_outside());
  server.listen(inside_);
  worker.connect(kServer, "unix:an-address-of-the-other-host");
  ASSERT_TRUE(worker.wait_for_event("up server 0"));
  const MutablePayload payload = worker.pool.take(20'000'000);
  std::ranges::fill(payload->bytes(), std::byte{7});
  worker.send(kServer, protocol::Initialise{}, payload);
  server.wait_for_event("up worker 3");
  server.send(kWorker, protocol::Initialise{}, payload);
  ASSERT_TRUE(server.wait_for_messages(1));
  ASSERT_TRUE(worker.wait_for_messages(1));
  for (Node* node : {&server, &worker}) {
    EXPECT_TRUE(std::ranges::equal(node->got().front().payload->bytes(), payload->bytes()));
  }
  server.stop();
  EXPECT_TRUE(worker.wait_for_event("down server 0"));
}

TEST_F(ProxyTest, ASecretThatIsWrongInsideIsNamed) {
  Node server(options_of(kServer));
  server.listen(inside_);
  TransportOptions options = from_outside();
  options.secret = testing::secret_of(2);
  Node worker(options);
  worker.connect(kServer, "unix:x");
  EXPECT_TRUE(worker.wait_for_log("its secret of the job is another"));
}

// They keep nobody out, and take no memory.
TEST_F(ProxyTest, AFloodFromOneAddressEvictsOnlyItself) {
  const RawSocket slow = RawSocket::connected(proxy_->address());
  std::vector<RawSocket> flood;
  for (int i = 0; i < 100; ++i)
    flood.push_back(RawSocket::connected(proxy_->address(), "127.0.0.2"));
  EXPECT_TRUE(request({proxy_->address(), "token"}, "{}", testing::kDeadline));
  EXPECT_EQ(flood.front().rest(), "");
  // On a busy machine, all may have missed their deadline by now. The oldest one missed it first.
  EXPECT_TRUE(!slow.has_ended() || flood.back().has_ended());
}

}  // namespace proxy_test
}  // namespace paceline::net
