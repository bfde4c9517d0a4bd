#include <gtest/gtest.h>

#include "paceline/base/random.h"
#include "tests/fuzz/cluster/messages_fuzz_target.h"

namespace paceline::cluster::messages_test {

TEST(AgentMessages, NoChangedByteCrashesAnAgent) {
  ClusterMap map = first_map({}, {.key = "0", .address = "a:1", .workers = 1}, "token", "owner");
  map.stamp = {5, 5};
  map.hosts.push_back({.id = map.next_host++, .first_worker = 1, .is_trusted = true});
  map.shards = {0, 1};
  const Message seeds[] = {Append{.term = 5, .map = map, .committed = map.stamp}, Latest{map},
                           RequestVote{5, map.stamp}, Accepted{1, map.stamp}, HostReport{}};
  Rng rng(1);
  for (const Message& seed : seeds) {
    ASSERT_EQ(decode(encode(seed)).value_or(Message{}), seed);
    for (int i = 0; i < 300; ++i) {
      std::string bytes = encode(seed);
      bytes[rng.below(bytes.size())] = static_cast<char>(rng.below(rng.chance(1, 2) ? 4 : 256));
      fuzzing::fuzz_messages(bytes);
    }
  }
}

}  // namespace paceline::cluster::messages_test
