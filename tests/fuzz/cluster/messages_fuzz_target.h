#pragma once

#include <chrono>
#include <string_view>

#include "paceline/base/check.h"
#include "paceline/cluster/agent.h"

namespace paceline::cluster::fuzzing {

// What is taken for a message has one encoding, and no agent crashes on it.
inline void fuzz_messages(std::string_view bytes) {
  const Result<Message> message = decode(bytes);
  if (!message) return;
  PACELINE_CHECK(encode(*message) == bytes, "a message has one encoding");
  ClusterMap map = first_map({}, {.key = "0", .address = "a:1", .workers = 1}, "token", "owner");
  map.stamp = {1, 1};
  map.hosts.push_back({.id = map.next_host++,
                       .offer = {.key = "1", .address = "b:1", .workers = 1},
                       .first_worker = 1,
                       .is_trusted = true,
                       .votes = true});
  for (const HostId self : {0U, 1U}) {
    Agent agent({}, self, map, Time{});
    // Without an answer it leads alone after a while, so it gets the message in both roles.
    for (Time now{}; now < std::chrono::seconds(20); now += std::chrono::seconds(1)) {
      agent.step(now, Tick{});
      if (now == Time{} || now > std::chrono::seconds(17))
        agent.step(now, Heard{1 - self, *message});
    }
  }
}

}  // namespace paceline::cluster::fuzzing
