#include "paceline/net/tls.h"

#include <cstring>
#include <memory>
#include <string>

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <openssl/bio.h>
#include <openssl/ssl.h>

#include "paceline/net/test_node.h"

namespace paceline::net {
namespace tls_test {

using testing::Node;
using testing::options_of;

constexpr NodeId kServer = server_node(0);
constexpr NodeId kWorker = worker_node(WorkerId{3});

TransportOptions with_tls(NodeId self, std::string_view secret) {
  TransportOptions options = options_of(self);
  options.tls = make_tls(secret);
  return options;
}

TEST(Tls, AnotherRunsKeyIsRefusedOnBothSides) {
  Node server(with_tls(kServer, "one"));
  Node worker(with_tls(kWorker, "two"));
  worker.connect(kServer, server.listen("127.0.0.1:0"));
  ASSERT_TRUE(worker.wait_for_log("key of the same run"));
  ASSERT_TRUE(server.wait_for_unauthenticated(1));
  ASSERT_TRUE(server.wait_for_log("TLS"));
  EXPECT_TRUE(server.events().empty());
  EXPECT_TRUE(worker.events().empty());
}

TEST(Tls, OneSideWithoutTlsIsRefused) {
  Node server(with_tls(kServer, "one"));
  Node plain(options_of(kWorker));
  plain.connect(kServer, server.listen("127.0.0.1:0"));
  ASSERT_TRUE(server.wait_for_unauthenticated(1));
  ASSERT_TRUE(server.wait_for_log("both sides need TLS"));
  ASSERT_TRUE(plain.wait_for_log("is this the right address?"));

  Node plain_server(options_of(server_node(1)));
  Node worker(with_tls(kWorker, "one"));
  worker.connect(server_node(1), plain_server.listen("127.0.0.1:0"));
  ASSERT_TRUE(plain_server.wait_for_unauthenticated(1));
  EXPECT_TRUE(server.events().empty());
  EXPECT_TRUE(plain_server.events().empty());
}

// The key of TLS alone opens nothing: the job's secret is asked for inside.
TEST(Tls, TheSecretIsStillNeeded) {
  Node server(with_tls(kServer, "one"));
  TransportOptions wrong = with_tls(kWorker, "one");
  wrong.secret = testing::secret_of(2);
  Node worker(wrong);
  worker.connect(kServer, server.listen("127.0.0.1:0"));
  ASSERT_TRUE(server.wait_for_log("does not know this job's secret"));
  EXPECT_TRUE(server.events().empty());
}

// OpenSSL's own client, without our key or with an old version: there is no handshake.
bool is_answered(const std::string& address, int version) {
  SSL_CTX* context = SSL_CTX_new(TLS_client_method());
  SSL_CTX_set_min_proto_version(context, version);
  SSL_CTX_set_max_proto_version(context, version);
  BIO* bio = BIO_new_ssl_connect(context);
  BIO_set_conn_hostname(bio, address.c_str());
  const std::string hello =
      protocol::Handshake::initiator({kWorker, "job-1", testing::secret_of(1)}, kServer, {})
          .begin();
  char first = 0;
  const bool is_good = BIO_do_connect(bio) == 1 && BIO_do_handshake(bio) == 1 &&
                       BIO_write(bio, hello.data(), static_cast<int>(hello.size())) > 0 &&
                       BIO_read(bio, &first, 1) == 1;
  BIO_free_all(bio);
  SSL_CTX_free(context);
  return is_good;
}

TEST(Tls, NobodyComesInWithoutTheKey) {
  Node server(with_tls(kServer, "one"));
  const std::string address = server.listen("127.0.0.1:0");
  EXPECT_FALSE(is_answered(address, TLS1_3_VERSION));
  EXPECT_FALSE(is_answered(address, TLS1_2_VERSION));
  ASSERT_TRUE(server.wait_for_unauthenticated(2));
  EXPECT_TRUE(server.events().empty());
}

// TLS is for the network. A Unix socket stays on the host, and asks for the secret as everywhere.
TEST(Tls, UnixSocketsStayAsTheyAre) {
  Node server(with_tls(kServer, "one"));
  Node worker(options_of(kWorker));
  worker.connect(kServer, server.listen(testing::unix_address()));
  EXPECT_TRUE(worker.wait_for_event("up server 0"));
}

}  // namespace tls_test
}  // namespace paceline::net
