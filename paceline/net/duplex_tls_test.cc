#include "paceline/net/duplex_tls.h"

#include <string>

#include <gtest/gtest.h>

#include "tests/fixtures/base/corpus_testing.h"
#include "tests/fuzz/net/link_fuzz_target.h"

namespace paceline::net {
namespace duplex_tls_test {

using fuzzing::LinkEnd;
using Side = DuplexTls::Side;

class DuplexTlsTest : public ::testing::Test {
 protected:
  asio::io_context io_;
  const TlsSetup setup_ = make_tls_setup(nullptr).value();
  const std::string first_ = std::string(32, 'a');
  const std::string second_ = std::string(32, 'b');
};

TEST_F(DuplexTlsTest, GoesOnAfterAFullSocket) {
  Rng rng(1);
  std::string text(1'000'000, '\0');
  for (char& byte : text) byte = static_cast<char>(rng.below(256));
  LinkEnd client(io_, setup_, Side::Client, first_ + second_, text);
  LinkEnd server(io_, setup_, Side::Server, first_ + second_, text);
  fuzzing::converse(client, server, 7001);
  EXPECT_TRUE(server.received == text);
  EXPECT_TRUE(client.received == text);
}

TEST_F(DuplexTlsTest, NeedsBothHalvesOfTheSecret) {
  for (const std::string& other : {first_ + first_, second_ + second_, second_ + first_}) {
    LinkEnd client(io_, setup_, Side::Client, first_ + second_, "up");
    LinkEnd server(io_, setup_, Side::Server, other, "down");
    fuzzing::converse(client, server, 4096);
    EXPECT_TRUE(server.error);
    EXPECT_EQ(client.received + server.received, "");
  }
}

// A server without the secret ignores the pre-shared key, and shows a certificate instead.
TEST_F(DuplexTlsTest, ACertificateDoesNotReplaceTheSecret) {
  const Identity identity = Identity::draw().value();
  LinkEnd client(io_, setup_, Side::Client, first_ + second_, "up");
  LinkEnd impostor(io_, make_tls_setup(&identity).value(), Side::Server, "", "down");
  fuzzing::converse(client, impostor, 4096);
  EXPECT_EQ(client.error, asio::error::access_denied);
  EXPECT_EQ(client.received + impostor.received, "");
}

TEST(Corpus, Links) {
  paceline::fuzzing::replay_and_mutate(PACELINE_CORPUS "/link_fuzz", 100, fuzzing::fuzz_link);
}

}  // namespace duplex_tls_test
}  // namespace paceline::net
