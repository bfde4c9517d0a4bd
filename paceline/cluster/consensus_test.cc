#include "paceline/cluster/consensus.h"

#include <functional>
#include <map>
#include <set>

#include <gtest/gtest.h>

#include "paceline/base/text.h"
#include "paceline/cluster/messages.h"
#include "paceline/core/clock.h"

namespace paceline::cluster::consensus_test {
namespace {

using namespace std::chrono_literals;

constexpr Duration kStep = 50ms;
constexpr ConsensusOptions kOptions{.election_timeout = 3s, .lost_after = 15s};

Host host_with(HostId id, bool is_reachable) {
  return {.id = id,
          .offer = {.key = cat(id), .address = is_reachable ? cat("host", id, ":1") : ""},
          .is_trusted = true,
          .votes = id == kFirstHost};
}

// Runs Consensus alone on several hosts. Each leader proposes maps all the time, and marks hosts as
// lost or back. Each map adds its own term to `token`, so a map shows its whole history.
class Hosts {
 public:
  explicit Hosts(std::uint32_t count, std::uint64_t seed = 1, std::set<HostId> unreachable = {})
      : rng_(seed), seed_(seed) {
    start(kFirstHost, {.hosts = {host_with(kFirstHost, true)}, .next_host = 1});
    for (HostId id = 1; id < count; ++id) join(id, !unreachable.contains(id));
  }

  void join(HostId id, bool is_reachable = true) {
    joins_ = host_with(id, is_reachable);
    while (joins_) step();
    run(2s);
  }
  void run(Duration length) {
    for (const Time end = now_ + length; now_ < end;) step();
  }
  void cut(std::set<HostId> side) {
    passes = [side](HostId from, HostId to) { return side.contains(from) == side.contains(to); };
  }
  void heal() { cut({}); }
  void crash(HostId id) { all_.erase(id); }

  Consensus& operator[](HostId id) { return all_.at(id); }
  Time now() const { return now_; }
  std::set<HostId> leased() const {
    std::set<HostId> ids;
    for (const auto& [id, host] : all_) {
      if (host.is_leader() && host.lease() > time_of(id)) ids.insert(id);
    }
    return ids;
  }

  std::function<bool(HostId, HostId)> passes = [](HostId, HostId) { return true; };
  std::set<HostId> paused;
  Duration delay = 0s;  // Longest delay of a message, which may overtake others.
  std::set<HostId> overruled;

 private:
  struct Packet {
    HostId from;
    HostId to;
    std::string bytes;
  };

  void start(HostId id, ClusterMap map) {
    ConsensusOptions options = kOptions;
    options.seed = seed_;
    all_.try_emplace(id, id, std::move(map), options, now_);
    clocks_.try_emplace(id, kOptions.election_timeout / 3);
  }

  Time time_of(HostId id) const { return clocks_.at(id).from_real(now_); }

  void step() {
    now_ += kStep;
    for (auto& [id, host] : all_) {
      if (paused.contains(id)) continue;
      const Duration freeze = clocks_.at(id).advance(now_);
      if (freeze > 0s) host.slept(time_of(id), freeze);
      clocks_.at(id).expect_tick(now_);
    }
    for (auto it = packets_.begin(); it != packets_.end() && it->first <= now_;) {
      const Packet packet = packets_.extract(it++).mapped();
      if (all_.contains(packet.to) && !paused.contains(packet.to)) deliver(packet);
    }
    for (auto& [id, host] : all_) {
      if (paused.contains(id)) continue;
      if (time_of(id) >= host.next_tick()) host.tick(time_of(id));
      if (host.may_propose()) plan(id, host);
      if (host.take_overruled()) overruled.insert(id);
      for (const auto& [to, message] : host.take_messages()) {
        if (!passes(id, to)) continue;
        const auto bytes = std::visit([](const auto& each) { return encode(each); }, message);
        packets_.emplace(now_ + Duration{rng_.between(1, delay.count() + 1)},
                         Packet{id, to, bytes});
      }
      check(host.committed());
    }
    if (!history_.empty() && leased().size() > 1) ADD_FAILURE() << "two hosts have a lease";
  }

  void deliver(const Packet& packet) {
    const Result<Message> message = decode(packet.bytes);
    ASSERT_TRUE(message) << to_string(message.error());
    std::visit(
        [&]<typename T>(const T& each) {
          if constexpr (std::is_constructible_v<ConsensusMessage, T>) {
            all_.at(packet.to).receive(time_of(packet.to), packet.from, each);
          }
        },
        *message);
  }

  void plan(HostId id, Consensus& host) {
    ClusterMap map = host.committed();
    if (joins_ && map.find(joins_->id)) return start(std::exchange(joins_, {})->id, map);
    if (joins_) map.hosts.push_back(*joins_);
    map.next_host = map.hosts.back().id + 1;
    for (Host& each : map.hosts) {
      const bool is_silent = host.silence(time_of(id), each.id) >= kOptions.lost_after;
      each.presence = is_silent ? Presence::Lost : Presence::Active;
    }
    if (std::exchange(map.leader, id) != id) ++map.coordinator;
    if (rng_.chance(1, 40)) map.token += static_cast<char>('a' + map.stamp.term % 26);
    if (map != host.committed()) host.propose(time_of(id), std::move(map));
  }

  void check(const ClusterMap& map) {
    if (!map.needs_majority) return;
    const auto [it, is_new] = history_.try_emplace(map.stamp.version, map);
    if (it->second.stamp != map.stamp) ADD_FAILURE() << "two maps have one version";
    if (!is_new) return;
    if (it != history_.begin()) {
      EXPECT_TRUE(map.token.starts_with(std::prev(it)->second.token));
    }
    if (std::next(it) != history_.end()) {
      EXPECT_TRUE(std::next(it)->second.token.starts_with(map.token));
    }
  }

  std::map<HostId, core::Clock> clocks_;
  Rng rng_;
  std::uint64_t seed_;
  Time now_{};
  std::map<HostId, Consensus> all_;
  std::multimap<Time, Packet> packets_;
  std::optional<Host> joins_;
  std::map<std::uint64_t, ClusterMap> history_;
};

using Ids = std::set<HostId>;

TEST(Consensus, OneHostLeadsAtOnceAndNeedsNoTimer) {
  Hosts hosts(1);
  EXPECT_TRUE(hosts[0].may_propose());
  EXPECT_EQ(hosts[0].lease(), Time::max());
  EXPECT_EQ(hosts[0].next_tick(), Time::max());
}

TEST(Consensus, TwoOfThreeElectALeaderWithinTwoTimeouts) {
  for (std::uint64_t seed = 1; seed <= 20; ++seed) {
    Hosts hosts(3, seed);
    hosts.crash(0);
    hosts.run(2 * kOptions.election_timeout);
    EXPECT_EQ(hosts.leased().size(), 1U) << seed;
  }
}

// Each pair of hosts that talk needs a TLS handshake.
TEST(Consensus, ALargeRunElectsALeaderOverFewConnections) {
  constexpr std::uint32_t kCount = 24;
  Hosts hosts(kCount);
  std::set<std::pair<HostId, HostId>> pairs;
  hosts.passes = [&](HostId from, HostId to) {
    pairs.insert(std::minmax(from, to));
    return true;
  };
  for (const HostId id : {0U, 1U, 2U, 3U}) hosts.crash(id);
  hosts.run(4 * kOptions.election_timeout);
  EXPECT_EQ(hosts.leased().size(), 1U) << "the second turn has two living candidates";
  EXPECT_LE(pairs.size(), 3 * kCount);

  for (HostId id = 12; id < kCount; ++id) hosts.paused.insert(id);
  hosts.run(40s);
  EXPECT_EQ(hosts.leased(), Ids{});
  hosts.paused = {};
  hosts.run(4 * kOptions.election_timeout);
  EXPECT_EQ(hosts.leased().size(), 1U);
  EXPECT_LE(pairs.size(), 5 * kCount) << "without a majority, the later turns have not come";
}

TEST(Consensus, AHostThatChangesSidesMakesNoSecondLeader) {
  Hosts hosts(5);
  hosts.cut({0, 1, 2});
  hosts.run(50s);
  hosts.cut({0, 1});
  hosts.run(50s);
  EXPECT_EQ(hosts.leased(), Ids{0});
}

TEST(Consensus, OnlyTheHalfWithTheLeaderGoesOn) {
  for (const Ids& half : {Ids{0, 2}, Ids{0, 1, 5}}) {
    Hosts hosts(2 * static_cast<std::uint32_t>(half.size()));
    hosts.cut(half);
    hosts.run(2 * kOptions.election_timeout);
    EXPECT_EQ(hosts.leased(), Ids{0});
    hosts.run(60s);
    EXPECT_EQ(hosts.leased(), Ids{0});
  }
}

// Hosts 2, 3 and 4 are a majority of the five voters that the leader has proposed. A second change
// would make hosts 0 and 1 a majority too.
TEST(Consensus, ALeaderBreaksNoTieWhileAChangeOfTheVotersIsOpen) {
  Hosts hosts(4);
  bool is_cut = false;
  hosts.passes = [&](HostId from, HostId to) {
    const Host* const fifth = hosts[0].latest().find(4);
    const bool proposes = fifth != nullptr && fifth->votes;
    is_cut |= proposes;
    // The proposal reaches the other side, and no answer comes back.
    return !is_cut || (from == 0 && proposes) || (from < 2) == (to < 2);
  };
  hosts.join(4);
  hosts.run(60s);
  ASSERT_TRUE(is_cut);
  ASSERT_EQ(hosts.leased().size(), 1U);
  EXPECT_GE(*hosts.leased().begin(), 2U);
}

TEST(Consensus, ALeaderThatHasSleptNeedsNewAnswersForItsLease) {
  Hosts hosts(3);
  hosts.cut({0});
  hosts[0].slept(hosts.now(), 1h);
  hosts.run(kOptions.election_timeout / 3);
  EXPECT_EQ(hosts.leased(), Ids{});
  hosts.heal();
  hosts.run(kOptions.election_timeout / 3);
  EXPECT_EQ(hosts.leased(), Ids{0});
}

TEST(Consensus, AHostAdoptsTheLatestMapFromOneThatCannotLead) {
  Hosts hosts(3, 1, {2});
  hosts.cut({1});
  hosts.run(20s);
  ASSERT_GT(hosts[2].latest().stamp, hosts[1].latest().stamp);
  hosts.crash(0);
  hosts.heal();
  hosts.run(10s);
  EXPECT_EQ(hosts.leased(), Ids{1});
}

// Host 0 has left without a word. The map still calls host 1 lost, but it is back.
TEST(Consensus, ANewLeaderTakesNoVoteFromAHostThatAnswers) {
  ClusterMap map{.stamp = {1, 1}, .needs_majority = true, .next_host = 3};
  for (const Presence presence : {Presence::Leaving, Presence::Lost, Presence::Active}) {
    map.hosts.push_back(host_with(static_cast<HostId>(map.hosts.size()), true));
    map.hosts.back().presence = presence;
    map.hosts.back().votes = true;
  }
  Consensus host(2, map, kOptions, {});
  Time now{};
  while (now < 2 * kOptions.election_timeout) host.tick(now += kStep);
  for (const bool is_pre_vote : {true, false}) host.receive(now, 1, Vote{2, is_pre_vote, true});
  host.receive(now, 1, Accepted{2, host.latest().stamp});
  EXPECT_TRUE(host.latest().find(1)->votes);
  EXPECT_FALSE(host.latest().find(0)->votes);
}

TEST(Consensus, AHostThatNobodyReachesGivesTheLeadBack) {
  Hosts hosts(2, 1, {1});
  hosts.crash(0);
  hosts.run(20s);
  ASSERT_EQ(hosts.leased(), Ids{1});
  hosts.join(2);
  hosts.run(5s);
  EXPECT_EQ(hosts.leased(), Ids{2});
}

TEST(Consensus, OneMessageDeposesNoLeader) {
  Hosts hosts(3);
  ClusterMap forged = hosts[2].committed();
  forged.stamp = {forged.stamp.term + 5, forged.stamp.version + 5};
  for (const HostId victim : {0U, 1U}) {
    hosts[victim].receive(hosts.now(), 2, RequestVote{forged.stamp.term, forged.stamp});
    hosts[victim].receive(hosts.now(), 2, Append{forged.stamp.term, forged, forged.stamp});
    hosts[victim].receive(hosts.now(), 2, Latest{forged});
    EXPECT_EQ(hosts[victim].leader(hosts.now()), 0U);
  }
}

// The victim hears no leader, so it would follow each of these messages from a trusted host.
TEST(Consensus, AnUntrustedHostChangesNothing) {
  ClusterMap forged = Hosts(4)[1].committed();
  ClusterMap map = forged;
  forged.stamp = {map.stamp.term + 5, map.stamp.version + 5};
  const std::vector<ConsensusMessage> messages{RequestVote{forged.stamp.term, forged.stamp},
                                               Append{forged.stamp.term, forged, forged.stamp},
                                               Latest{forged}};
  const Time now = kOptions.election_timeout;
  for (const ConsensusMessage& message : messages) {
    for (const bool is_trusted : {true, false}) {
      SCOPED_TRACE(message.index());
      map.find(3)->is_trusted = map.find(3)->votes = is_trusted;
      Consensus victim(1, map, kOptions, {});
      victim.receive(now, 3, message);
      EXPECT_EQ(victim.take_messages().empty() && victim.latest() == map, !is_trusted);
      victim.receive(now, 0, Append{map.stamp.term, map, map.stamp});
      EXPECT_EQ(victim.leader(now) == 0U, !is_trusted) << "only a trusted host raises the term";
    }
  }
}

TEST(Consensus, ALeaderThatResignsIsReplacedBeforeItsLeaseWouldEnd) {
  Hosts hosts(3);
  hosts[0].resign(hosts.now());
  hosts.run(kOptions.election_timeout * 2 / 3);
  EXPECT_EQ(hosts.leased().size(), 1U);
  EXPECT_FALSE(hosts[0].is_leader());
}

TEST(Consensus, OfTwoHostsBothGoOnAndTheOneThatHasTrainedLessGivesWay) {
  for (const auto& [winner, is_reachable] : {std::pair{0U, true}, {1U, true}, {0U, false}}) {
    Hosts hosts(2, 1, is_reachable ? Ids{} : Ids{1});
    hosts.cut({0});
    hosts.run(20s);
    EXPECT_EQ(hosts.leased(), (Ids{0, 1}));
    hosts[is_reachable ? winner : 1].set_progress(100);  // A host that nobody reaches cannot win.
    hosts.heal();
    hosts.run(2s);
    EXPECT_EQ(hosts.leased(), Ids{winner});
    EXPECT_EQ(hosts.overruled, Ids{1 - winner});
    EXPECT_EQ(hosts[1 - winner].leader(hosts.now()), winner);
  }
}

// Both halves of a cut pair have grown. A refusal would make the rival call an election, and with
// its higher term the rival would then do the same to this half.
TEST(Consensus, AHostThatHasALeaderDoesNotAnswerARival) {
  Hosts hosts(3);
  ClusterMap other = hosts[2].committed();
  --other.stamp.term;
  for (const HostId id : {0U, 1U}) {
    hosts[id].receive(hosts.now(), 2, Append{other.stamp.term, other, other.stamp});
    EXPECT_TRUE(hosts[id].take_messages().empty()) << id;
  }
}

// Both halves of a cut pair have admitted host 2, but only one answer has reached it.
TEST(Consensus, AHostTakesNoMapThatGivesItOtherRanks) {
  const ClusterMap map = Hosts(3)[2].committed();
  ClusterMap other = map;
  ++other.stamp.term;
  ++other.find(2)->first_worker;
  Consensus host(2, map, kOptions, {});
  host.receive(kOptions.election_timeout, 1, Latest{other});
  host.receive(kOptions.election_timeout, 1, Append{other.stamp.term, other, other.stamp});
  EXPECT_EQ(host.latest().stamp, map.stamp);
}

TEST(Consensus, RandomFaultsNeverGiveTwoHistoriesOrTwoLeases) {
  for (std::uint64_t seed = 1; seed <= 40 && !HasFailure(); ++seed) {
    SCOPED_TRACE(seed);
    Rng rng(seed);
    const auto count = static_cast<std::uint32_t>(rng.between(3, 7));
    Hosts hosts(count, seed, rng.chance(1, 2) ? Ids{2} : Ids{});
    for (int phase = 0; phase < 8; ++phase) {
      const std::uint64_t side = rng.next();
      const std::uint64_t one_way = rng.chance(1, 2) ? rng.next() & rng.next() : 0;
      hosts.passes = [=](HostId from, HostId to) {
        return (side >> from & 1U) == (side >> to & 1U) && (one_way >> (8 * from + to) & 1U) == 0;
      };
      hosts.paused = rng.chance(1, 3) ? hosts.leased() : Ids{};
      hosts.delay = rng.chance(1, 3) ? 2s : 100ms;
      hosts.run(Duration{rng.between(Duration{1s}.count(), Duration{20s}.count())});
    }
    hosts.heal();
    hosts.paused = {};
    hosts.delay = 0s;
    hosts.run(25s);
    ASSERT_EQ(hosts.leased().size(), 1U);
    for (const Host& host : hosts[*hosts.leased().begin()].committed().hosts)
      EXPECT_TRUE(host.votes) << host.id;
  }
}

}  // namespace
}  // namespace paceline::cluster::consensus_test
