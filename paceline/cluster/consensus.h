#pragma once

#include <chrono>
#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <utility>
#include <vector>

#include "paceline/base/random.h"
#include "paceline/base/time.h"
#include "paceline/cluster/consensus_messages.h"

// A host cannot tell a dead leader from a cut network. If each host took over when the leader falls
// silent, both sides of a cut would train their own model. So a leader needs the votes of a
// majority, which only one side can have. A run of two hosts may do without, because a majority of
// two would survive no loss.
namespace paceline::cluster {

struct ConsensusOptions {
  // A host that hears no leader calls an election after 1 to 1.5 timeouts.
  Duration election_timeout = std::chrono::seconds(3);
  Duration lost_after = std::chrono::seconds(15);  // Silence until each of two hosts goes on alone.
  std::uint64_t seed = 1;
};

// Consensus elects a leader and commits its maps. It is Raft with pre-votes, a check of the quorum,
// leases, and changes of one voter at a time. Each entry of the log is a whole map, so a host keeps
// only the last one. Nothing goes to disk, because an agent that starts again is a new host.
//
// It also decides who votes: the trusted hosts that are active. A lost host keeps its vote while
// the run has three voters or fewer. No vote is taken away unless most other voters answer.
// If exactly half of the voters answer the leader, it takes the vote of a silent one, and goes on.
//
// A message to a new peer costs a TLS handshake. If all hosts of a large run called each other when
// the leader is late, these handshakes would keep any leader from being heard. So there a host
// seeks the leader among few peers, and the candidates take turns.
//
// Invariants, once the map needs a majority:
//   (1) each committed map follows from the one before;
//   (2) at most one host has a lease at any time, if clocks differ in rate by less than a tenth.
// Before that, each of two hosts goes on alone if it misses the other one. When they meet, the one
// that has trained less is overruled.
//
// Source: Ongaro, "Consensus: bridging theory and practice", 2014, sections 3, 4, 6.4 and 9.6.
class Consensus {
 public:
  struct Outgoing {
    HostId to = 0;
    ConsensusMessage message;
  };

  // `committed` has this host. If it has no other one, this host leads at once.
  Consensus(HostId self, ClusterMap committed, ConsensusOptions options, Time now);

  // ---- Call take_messages() after each of these.
  void receive(Time now, HostId from, const ConsensusMessage& message);
  void tick(Time now);  // Call it at next_tick(). Further calls do no harm.
  // Other bytes have come from this host. On a busy link they may hold up its heartbeats.
  void hear(Time now, HostId from);
  // Call it only if may_propose(). The map is a changed copy of committed(), with the same voters.
  // A run with one voter commits it at once.
  void propose(Time now, ClusterMap map);
  // This host stops leading, and is never a candidate again. Its coordinator must have ended.
  void resign(Time now);
  // This host has just been suspended or frozen for this time, which `now` omits.
  void slept(Time now, Duration length);
  void set_progress(std::uint64_t samples) { progress_ = samples; }

  std::vector<Outgoing> take_messages() { return std::exchange(outgoing_, {}); }
  // Returns true once after a split two-host run has reunited, if the other host's history has won.
  // committed() may then go back to a lower version. The caller must discard what this host has
  // trained during the split.
  bool take_overruled() { return std::exchange(is_overruled_, false); }

  const ClusterMap& committed() const { return committed_; }
  const ClusterMap& latest() const { return latest_; }  // Links follow this map, as in Raft.
  bool is_leader() const { return state_ == State::Leader; }
  // Returns the leader, if this host has heard it within the election timeout.
  std::optional<HostId> leader(Time now) const;
  // Returns true if this host leads, and all its maps are committed.
  bool may_propose() const { return is_leader() && latest_.stamp == committed_.stamp; }
  // No other host leads before this time. It is Time::max() if no vote could change that.
  Time lease() const { return lease_; }
  // Returns how long that host has been silent. A new leader counts from its election, except for
  // the former leader and for hosts that were lost already.
  Duration silence(Time now, HostId host) const;
  // Returns true if the leader knows that the host has accepted the latest map.
  bool is_up_to_date(HostId host) const;
  Time next_tick() const;  // Time::max() if the run has one host.

 private:
  enum class State : std::uint8_t { Follower, PreCandidate, Candidate, Leader };
  struct Peer {
    Time heard{};
    Stamp latest = {};  // The last map that it has accepted.
    // On a leader, the send time of the peer's last answered Append. On a follower, the arrival
    // time of the peer's last Append.
    std::optional<Time> appended = {};
  };

  void on(HostId from, const RequestVote& request);
  void on(HostId from, const Vote& vote);
  void on(HostId from, const Append& append);
  void on(HostId from, const Accepted& accepted);
  void on(HostId from, const Resign& resign);
  void on(HostId from, const Seek& seek);
  void on(HostId from, const Latest& latest);

  bool may_lead(HostId host) const;
  bool has_better_leader() const;
  bool is_quorum(const std::set<HostId>& hosts) const;
  bool is_bound_to_other_than(HostId host) const;
  bool yields_to(HostId rival, const Append& append);
  void overrule(HostId rival, std::uint64_t term);
  void seek_leader();
  void campaign(State state);
  void ask_for_votes();
  void count_votes();
  void follow(std::uint64_t term);
  void lead();
  void step_down();
  void accept(ClusterMap map);
  void note_hosts();
  void commit();
  void append(ClusterMap map);
  template <typename What>
  void send(HostId to, What message);
  void send_heartbeats();
  void send_append(HostId to);
  void advance();
  Time quorum_heard() const;
  template <typename Predicate>
  const Host* find_peer(Predicate fits) const;
  bool answers(const Host& host) const;
  std::optional<ClusterMap> next_voters() const;
  bool must_undo() const;
  const Host* tied_voter() const;
  const Host* needless_voter() const;
  void delay_election(Duration min_delay);
  Duration wait_for_turn() const;

  HostId self_;
  ConsensusOptions options_;
  Rng rng_;
  Time now_;
  State state_ = State::Follower;
  std::uint64_t term_;
  std::optional<HostId> voted_for_;
  ClusterMap latest_;
  ClusterMap committed_;
  Stamp voters_changed_;  // The last map with which this host has changed the voters.
  // The leader last heard, at `bound_since_`. This host helps no other host for an election
  // timeout.
  std::optional<HostId> leader_;
  Time bound_since_;
  std::set<HostId> votes_;
  std::map<HostId, Peer> peers_;
  Time election_{};   // Time at which this host calls an election.
  Time heartbeat_{};  // Time of the next heartbeat or Seek.
  Time lease_ = Time::min();
  Time slept_at_ = Time::min();  // An answer to an earlier Append gives no lease.
  std::uint64_t progress_ = 0;
  bool has_resigned_ = false;
  std::optional<HostId> overrules_;  // A rival that has not stepped down yet.
  bool is_overruled_ = false;
  std::vector<Outgoing> outgoing_;
};

}  // namespace paceline::cluster
