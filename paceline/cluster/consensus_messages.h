#pragma once

#include <cstdint>
#include <optional>
#include <variant>

#include "paceline/cluster/cluster_map.h"

// The hosts elect a leader and commit maps with these messages (consensus.h). Each may be lost,
// repeated or late.
namespace paceline::cluster {

// A candidate asks for a vote. With a pre-vote it only asks whether it would get one.
struct RequestVote {
  std::uint64_t term = 0;
  Stamp latest;  // The last map that the candidate has accepted.
  bool is_pre_vote = false;
  bool operator==(const RequestVote&) const = default;
};
struct Vote {
  std::uint64_t term = 0;  // A granted vote has the request's term, and a refused one the voter's.
  bool is_pre_vote = false;
  bool is_granted = false;
  bool operator==(const Vote&) const = default;
};

// The leader sends this as its heartbeat, and after each change.
struct Append {
  std::uint64_t term = 0;
  std::optional<ClusterMap> map;  // Null if the follower has the leader's latest one.
  Stamp committed;
  std::uint64_t sent = 0;      // The leader's time in nanoseconds.
  std::uint64_t progress = 0;  // Samples that the leader's run has trained.
  bool overrules = false;      // Two hosts have both led, and the receiver must step down.
  bool operator==(const Append&) const = default;
};
struct Accepted {
  std::uint64_t term = 0;
  Stamp latest = {};       // Empty if the host refuses the Append, because of its term.
  std::uint64_t sent = 0;  // Copy of Append::sent.
  bool operator==(const Accepted&) const = default;
};

// The leader of this term has given up its lease, so nobody has to wait for it to run out.
struct Resign {
  std::uint64_t term = 0;
  bool operator==(const Resign&) const = default;
};

// A host that hears no leader sends this. It opens a link for hosts that cannot dial the sender.
struct Seek {
  Stamp latest;
  bool operator==(const Seek&) const = default;
};
// A host answers Seek with its latest map, if that is newer.
struct Latest {
  ClusterMap map;
  bool operator==(const Latest&) const = default;
};

using ConsensusMessage = std::variant<RequestVote, Vote, Append, Accepted, Resign, Seek, Latest>;

}  // namespace paceline::cluster
