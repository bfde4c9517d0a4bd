#include "paceline/net/packet.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "tests/fixtures/base/corpus_testing.h"
#include "tests/fuzz/net/address_fuzz_target.h"
#include "tests/fuzz/net/packet_fuzz_target.h"

namespace paceline::net {
namespace packet_test {

using namespace std::string_view_literals;
using ::testing::HasSubstr;

// A guest may send only requests.
std::string verdict_on(std::string_view header) {
  PacketReader reader(PacketKind::Request);
  const auto packet = reader.commit(header.copy(reader.space().data(), header.size()));
  return packet ? "taken" : packet.error().what;
}

TEST(Packet, IsJudgedByItsHeader) {
  EXPECT_EQ(encode_packet(PacketKind::Message, "hi"), "PG\1\5\2\0\0\0hi"sv);
  EXPECT_EQ(verdict_on("PG\1\0\0\0\4\0"sv), "taken");
  EXPECT_THAT(verdict_on("PG\1\0\1\0\4\0"sv), HasSubstr("more than 262144"));
  EXPECT_THAT(verdict_on("PG\1\5\2\0\0\0"sv), HasSubstr("unexpected kind"));
  EXPECT_THAT(verdict_on("PG\2\0\2\0\0\0"sv), HasSubstr("version"));
}

TEST(Corpus, Packets) {
  paceline::fuzzing::replay_and_mutate(PACELINE_CORPUS "/packet_fuzz", 3000, fuzzing::fuzz_packet);
}
TEST(Corpus, Addresses) {
  paceline::fuzzing::replay_and_mutate(PACELINE_CORPUS "/address_fuzz", 3000,
                                       fuzzing::fuzz_address);
}

}  // namespace packet_test
}  // namespace paceline::net
