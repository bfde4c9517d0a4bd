#include "paceline/cluster/consensus.h"

#include <algorithm>
#include <bit>
#include <functional>

#include "paceline/base/check.h"

namespace paceline::cluster {
namespace {

constexpr int kHeartbeatsInTimeout = 6;
constexpr std::size_t kFewestVoters = 3;  // Fewer voters would survive no loss.
// Largest accepted jump of the term. Without a limit, one malicious message could raise the term to
// the end of its range.
constexpr std::uint64_t kMaxTermStep = 1U << 20U;
constexpr std::size_t kMaxMeshHosts = 8;     // In a larger run, not all hosts may call each other.
constexpr std::size_t kFirstCandidates = 3;  // One of them is usually the former leader.

std::size_t count_voters(const ClusterMap& map) {
  return static_cast<std::size_t>(std::ranges::count_if(map.hosts, &Host::votes));
}

bool should_vote(const Host& host) {
  return host.is_trusted && !host.offer.is_secondary && host.presence == Presence::Active;
}

bool is_trusted_in(const ClusterMap& map, HostId id) {
  const Host* const host = map.find(id);
  return host != nullptr && host->is_trusted && !host->offer.is_secondary;
}

// Two hosts that both go on alone may give one id to different newcomers. They may also both admit
// one newcomer, with different ranks.
bool is_same_host(const ClusterMap& one, const ClusterMap& other, HostId id) {
  const Host* const a = one.find(id);
  const Host* const b = other.find(id);
  return a && b && a->offer.key == b->offer.key && a->first_worker == b->first_worker;
}

// No leader may replace the owner, or make this host start other workers than it has offered.
bool is_acceptable(const ClusterMap& next, const ClusterMap& known, HostId self) {
  return is_same_host(next, known, self) && next.owner_key == known.owner_key &&
         next.find(self)->offer.workers == known.find(self)->offer.workers;
}

ClusterMap with_vote(ClusterMap map, HostId id, bool votes) {
  map.find(id)->votes = votes;
  return map;
}

}  // namespace

Consensus::Consensus(HostId self, ClusterMap committed, ConsensusOptions options, Time now)
    : self_(self),
      options_(options),
      rng_(Rng(options.seed).stream("elections", self)),
      now_(now),
      term_(committed.stamp.term),
      latest_(committed),
      committed_(std::move(committed)),
      leader_(committed_.leader),
      bound_since_(now) {
  PACELINE_CHECK(latest_.find(self) != nullptr, "a host is in its own map");
  note_hosts();
  delay_election(options_.election_timeout);
  if (latest_.hosts.size() == 1) campaign(State::Candidate);
}

template <typename What>
void Consensus::send(HostId to, What message) {
  Outgoing& outgoing = outgoing_.emplace_back();
  outgoing.to = to;
  outgoing.message.emplace<What>(std::move(message));
}

// ---- time ----

// The other hosts' clocks have run on while this one stood still, and they may elect a new leader.
// So the lease must shrink by that time, and the others should hear of this host at once. All other
// deadlines are local, and may ignore that time.
void Consensus::slept(Time now, Duration length) {
  slept_at_ = now;
  heartbeat_ = std::min(heartbeat_, now);
  if (now < lease_ && lease_ != Time::max()) lease_ -= length;
}

void Consensus::tick(Time now) {
  now_ = now;
  if (is_leader()) advance();
  if (may_propose() && has_better_leader()) {
    step_down();
    delay_election(options_.lost_after);
  }
  if (now >= election_) {
    if (is_leader()) follow(term_);  // It has heard no majority for too long.
    delay_election(options_.election_timeout / 3);
    if (may_lead(self_) && !has_resigned_) campaign(State::PreCandidate);
  }
  if (now < heartbeat_) return;
  if (is_leader()) return send_heartbeats();
  heartbeat_ = now + options_.election_timeout / kHeartbeatsInTimeout;
  if (leader(now)) return;
  seek_leader();
  if (state_ != State::Follower) ask_for_votes();
}

// A new leader dials each host that has an address. So in a large run such a host asks only the
// former leader, and in a long outage one neighbour after the other, for a newer map. A host
// without an address must open its own channel to each possible leader.
void Consensus::seek_leader() {
  const std::vector<Host>& hosts = latest_.hosts;
  const Host* const self = latest_.find(self_);
  const bool asks_all = hosts.size() <= kMaxMeshHosts || self->offer.address.empty();
  const auto distance = (now_ - bound_since_) / (4 * options_.election_timeout);
  const HostId neighbour =
      hosts[static_cast<std::size_t>(self - hosts.data() + distance) % hosts.size()].id;
  for (const Host& host : hosts) {
    const bool is_useful = host.id != self_ && (may_lead(self_) || may_lead(host.id));
    const bool is_asked =
        asks_all || host.id == latest_.leader || host.id == neighbour || host.offer.address.empty();
    if (is_useful && is_asked) send(host.id, Seek{latest_.stamp});
  }
}

Time Consensus::next_tick() const {
  return latest_.hosts.size() == 1 && is_leader() ? Time::max() : std::min(election_, heartbeat_);
}

void Consensus::delay_election(Duration min_delay) {
  election_ = now_ + min_delay + Duration{rng_.between(0, min_delay.count() / 2)};
  if (state_ == State::Follower) election_ += wait_for_turn();
}

// The candidates of a large run take turns by their ids, and each turn doubles their number. So the
// wait grows only with the logarithm of the number of dead candidates.
Duration Consensus::wait_for_turn() const {
  if (latest_.hosts.size() <= kMaxMeshHosts) return {};
  const auto earlier = std::ranges::count_if(latest_.hosts, [&](const Host& host) {
    return host.id < self_ && should_vote(host) && may_lead(host.id);
  });
  const auto turn = std::bit_width(static_cast<std::size_t>(earlier) / kFirstCandidates);
  return 2 * static_cast<int>(turn) * options_.election_timeout;
}

void Consensus::hear(Time now, HostId from) {
  now_ = now;
  const auto peer = peers_.find(from);
  if (peer == peers_.end()) return;
  peer->second.heard = now;
  // On a busy link, the leader's heartbeats may queue behind other traffic, so that traffic also
  // delays an election. This holds only for `lost_after` since the last Append, because a host that
  // no longer leads sends such traffic too.
  const std::optional<Time> appended = peer->second.appended;
  if (!is_leader() && leader(now) == from && appended && now - *appended < options_.lost_after) {
    bound_since_ = now;
    delay_election(options_.election_timeout);
  }
}

std::optional<HostId> Consensus::leader(Time now) const {
  if (is_leader()) return self_;
  const bool is_heard = leader_ != self_ && now - bound_since_ < options_.election_timeout;
  return is_heard ? leader_ : std::nullopt;
}

Duration Consensus::silence(Time now, HostId host) const {
  const auto peer = peers_.find(host);
  return peer == peers_.end() ? Duration{} : now - peer->second.heard;
}

bool Consensus::is_up_to_date(HostId host) const {
  const auto peer = peers_.find(host);
  return host == self_ || (peer != peers_.end() && peer->second.latest == latest_.stamp);
}

// ---- rules ----

// Workers must be able to dial the leader, unless it has nobody but itself.
bool Consensus::may_lead(HostId id) const {
  const Host* const host = latest_.find(id);
  if (host == nullptr || !host->votes || host->presence == Presence::Expelled) return false;
  return !host->offer.address.empty() || !latest_.needs_majority || count_voters(latest_) == 1;
}

// A host without an open port may lead a two-host run, but only while it cannot hear the other
// host. Returns true if a host with an address is back and up to date, and should lead instead.
bool Consensus::has_better_leader() const {
  if (!latest_.find(self_)->offer.address.empty() || latest_.stopping) return false;
  return std::ranges::any_of(latest_.hosts, [&](const Host& host) {
    return host.votes && should_vote(host) && !host.offer.address.empty() &&
           is_up_to_date(host.id) && answers(host);
  });
}

bool Consensus::is_quorum(const std::set<HostId>& hosts) const {
  std::size_t with = 0;
  std::size_t without = 0;
  for (const Host& host : latest_.hosts) {
    if (!host.votes) continue;
    const bool is_excused =
        !latest_.needs_majority &&
        (host.presence == Presence::Lost || silence(now_, host.id) >= options_.lost_after);
    with += hosts.contains(host.id);
    without += !hosts.contains(host.id) && !is_excused;
  }
  return with > without;
}

// A follower that hears its leader promises to support no other host for one election timeout. This
// promise makes the leader's lease safe. It also keeps a host with a bad link from deposing a
// healthy leader.
bool Consensus::is_bound_to_other_than(HostId host) const {
  if (is_leader()) return now_ < lease_;
  return leader_ && leader_ != host && now_ - bound_since_ < options_.election_timeout;
}

void Consensus::receive(Time now, HostId from, const ConsensusMessage& message) {
  now_ = now;
  if (!peers_.contains(from)) return;
  // For a leader only an answer shows that a link works in both directions.
  if (!is_leader()) peers_[from].heard = now;
  std::visit(
      [&](const auto& what) {
        if constexpr (requires { what.term; }) {
          if (what.term > term_ + kMaxTermStep) return;
        }
        on(from, what);
      },
      message);
}

// ---- elections ----

void Consensus::campaign(State state) {
  state_ = state;
  votes_ = {self_};
  if (state == State::Candidate) {
    ++term_;
    voted_for_ = self_;
    delay_election(options_.election_timeout / 3);
  }
  ask_for_votes();
  count_votes();
}

void Consensus::ask_for_votes() {
  const bool is_pre_vote = state_ == State::PreCandidate;
  for (const Host& host : latest_.hosts) {
    if (!host.votes || votes_.contains(host.id)) continue;
    send(host.id, RequestVote{term_ + is_pre_vote, latest_.stamp, is_pre_vote});
  }
}

void Consensus::on(HostId from, const RequestVote& request) {
  if (is_bound_to_other_than(from) || !is_trusted_in(latest_, from)) return;
  if (!request.is_pre_vote && request.term > term_) follow(request.term);
  const bool is_free = request.term > term_ || (request.term == term_ && !request.is_pre_vote &&
                                                voted_for_.value_or(from) == from);
  const bool is_granted = is_free && request.latest >= latest_.stamp;
  if (is_granted && !request.is_pre_vote) {
    voted_for_ = from;
    delay_election(options_.election_timeout / 3);
  }
  // A later turn is needed only if no earlier candidate is alive and up to date.
  if (is_granted && from < self_ && state_ == State::Follower)
    election_ = std::max(election_, now_ + wait_for_turn());
  send(from, Vote{is_granted ? request.term : term_, request.is_pre_vote, is_granted});
}

void Consensus::on(HostId from, const Vote& vote) {
  if (state_ != (vote.is_pre_vote ? State::PreCandidate : State::Candidate)) return;
  if (!is_trusted_in(latest_, from)) return;
  if (!vote.is_granted && vote.term > term_) return follow(vote.term);
  if (!vote.is_granted || vote.term != term_ + vote.is_pre_vote) return;
  votes_.insert(from);
  count_votes();
}

void Consensus::count_votes() {
  if (!is_quorum(votes_)) return;
  state_ == State::PreCandidate ? campaign(State::Candidate) : lead();
}

void Consensus::follow(std::uint64_t term) {
  if (is_leader()) {
    // This host's coordinator acts until the lease ends. So the host must not help to elect another
    // leader yet.
    leader_ = now_ < lease_ ? std::optional(self_) : std::nullopt;
    bound_since_ = now_;
    delay_election(options_.election_timeout);
  }
  if (term > term_) voted_for_.reset();
  term_ = term;
  state_ = State::Follower;
  lease_ = Time::min();
  overrules_.reset();
}

// A new leader first proposes an unchanged map, like Raft's no-op entry. When that map commits, so
// do the maps of earlier terms.
void Consensus::lead() {
  state_ = State::Leader;
  election_ = now_ + options_.lost_after;
  for (auto& [id, peer] : peers_) {
    const bool has_excuse = id != latest_.leader && latest_.find(id)->presence != Presence::Lost;
    peer = {.heard = has_excuse && latest_.needs_majority ? now_ : peer.heard};
  }
  append(latest_);
  advance();
}

void Consensus::resign(Time now) {
  now_ = now;
  has_resigned_ = true;
  step_down();
}

void Consensus::step_down() {
  if (is_leader()) {
    for (const auto& [id, peer] : peers_) send(id, Resign{term_});
    lease_ = Time::min();
  }
  follow(term_);
}

void Consensus::on(HostId from, const Resign& resign) {
  if (is_leader() || resign.term != term_ || leader_ != from) return;
  leader_.reset();
  heartbeat_ = now_;
  // The servers follow the leader. A head start for their host saves them a second move.
  const bool has_shard = std::ranges::count(latest().shards, self_) > 0;
  delay_election(options_.election_timeout / (has_shard || latest().shards.empty() ? 10 : 4));
}

void Consensus::on(HostId from, const Seek& seek) {
  if (is_leader()) return send_append(from);
  if (seek.latest < latest_.stamp) send(from, Latest{latest_});
}

// A host that only dials out may hold the one copy of the latest map, but cannot lead. Another host
// may adopt that map, because a map with a higher stamp follows from all committed ones before it.
void Consensus::on(HostId from, const Latest& latest) {
  const Stamp stamp = latest.map.stamp;
  if (leader(now_) || !is_trusted_in(latest_, from) || !is_acceptable(latest.map, latest_, self_))
    return;
  if (stamp <= latest_.stamp || stamp.term > term_ + kMaxTermStep) return;
  follow(std::max(term_, stamp.term));
  accept(latest.map);
}

// ---- following ----

void Consensus::on(HostId from, const Append& append) {
  const std::optional<ClusterMap>& map = append.map;
  if (!is_trusted_in(latest_, from)) return;
  if (map && (!is_acceptable(*map, latest_, self_) || !is_same_host(*map, latest_, from))) return;
  if (map && map->stamp.term != append.term) return;
  if (is_leader() && !(map && map->needs_majority && latest_.needs_majority)) {
    if (!map || !yields_to(from, append)) return;
    follow(append.term);
    accept(*map);
    committed_ = latest_;
    is_overruled_ = true;
  } else if (is_bound_to_other_than(from)) {
    // Ignore the Append, and send no refusal. A two-host run may have split, and both sides may
    // since have gained hosts. Each side then has its own leader. A refusal carries a term, so the
    // two leaders would force each other to step down again and again.
    return;
  } else if (append.term < term_) {
    return send(from, Accepted{.term = term_});
  }
  follow(append.term);
  leader_ = from;
  bound_since_ = now_;
  peers_[from].appended = now_;
  delay_election(options_.election_timeout);
  if (append.committed == latest_.stamp) commit();
  if (map && map->stamp > latest_.stamp) accept(*map);
  if (append.committed == latest_.stamp) commit();
  send(from, Accepted{term_, latest_.stamp, append.sent});
}

// A two-host run has split, both hosts have led, and now they hear each other again. Returns true
// if this host must step down. If both hosts compared their progress, they could disagree, because
// training goes on while the messages are in flight. So only one host compares: the one whose run
// has gained further voters, or else the one with the lower id.
bool Consensus::yields_to(HostId rival, const Append& append) {
  const ClusterMap& other = *append.map;
  if (overrules_ == rival || (append.term < term_ && is_up_to_date(rival))) return false;
  if (!latest_.needs_majority) {
    if (append.overrules) return append.term > term_;
    if (other.needs_majority || rival < self_) return false;
    const auto weight = [](const ClusterMap& map, HostId id, std::uint64_t progress) {
      return std::pair(!map.find(id)->offer.address.empty(), progress);
    };
    const bool is_better =
        weight(other, rival, append.progress) > weight(latest_, self_, progress_);
    if (is_better && append.term > term_) return true;
    if (is_better) {  // It must overrule this host, with a higher term.
      send(rival, Accepted{.term = term_});
      return false;
    }
  }
  if (append.term >= term_ && latest_.needs_majority) {
    follow(append.term);  // Only an election gives it a higher term.
    campaign(State::Candidate);
    return false;
  }
  overrule(rival, append.term);
  return false;
}

void Consensus::overrule(HostId rival, std::uint64_t term) {
  overrules_ = rival;
  if (term < term_) return send_append(rival);
  term_ = term + 1;
  voted_for_ = self_;
  append(latest_);
  advance();
}

void Consensus::accept(ClusterMap map) {
  latest_ = std::move(map);
  note_hosts();
}

void Consensus::note_hosts() {
  std::erase_if(peers_, [&](const auto& peer) { return latest_.find(peer.first) == nullptr; });
  for (const Host& host : latest_.hosts) {
    if (host.id != self_) peers_.try_emplace(host.id, Peer{.heard = now_});
  }
}

void Consensus::commit() {
  if (committed_.stamp == latest_.stamp) return;
  // A regular change of leader always raises the coordinator's number. If the number has not grown,
  // the map comes from the other side of a split, and this host's side has lost.
  is_overruled_ |=
      latest_.leader != committed_.leader && latest_.coordinator <= committed_.coordinator;
  committed_ = latest_;
}

// ---- leading ----

void Consensus::propose(Time now, ClusterMap map) {
  now_ = now;
  PACELINE_CHECK(may_propose(), "a leader proposes one map at a time");
  for (const Host& host : latest_.hosts) {
    const Host* const next = map.find(host.id);
    PACELINE_CHECK(host.votes == (next != nullptr && next->votes), "the voters stay the same");
  }
  map.needs_majority = latest_.needs_majority;
  append(std::move(map));
  advance();
}

void Consensus::append(ClusterMap map) {
  map.stamp = {term_, latest_.stamp.version + 1};
  accept(std::move(map));
  send_heartbeats();
}

void Consensus::send_heartbeats() {
  heartbeat_ = now_ + options_.election_timeout / kHeartbeatsInTimeout;
  for (const auto& [id, peer] : peers_) send_append(id);
}

void Consensus::send_append(HostId to) {
  send(to, Append{.term = term_,
                  .map = is_up_to_date(to) ? std::nullopt : std::optional(latest_),
                  .committed = committed_.stamp,
                  .sent = static_cast<std::uint64_t>(now_.count()),
                  .progress = progress_,
                  .overrules = overrules_ == to});
}

void Consensus::on(HostId from, const Accepted& accepted) {
  if (!is_leader()) return;
  const bool is_refusal = accepted.latest == Stamp{};
  if (is_refusal && accepted.term >= term_ && is_trusted_in(latest_, from)) {
    if (!latest_.needs_majority) return overrule(from, accepted.term);
    if (accepted.term == term_) return;
    follow(accepted.term);  // The hosts that are bound to this host may elect it again.
    return campaign(State::Candidate);
  }
  if (is_refusal || accepted.term != term_ || accepted.latest > latest_.stamp) return;
  if (accepted.sent > static_cast<std::uint64_t>(now_.count())) return;
  const Time sent{static_cast<std::int64_t>(accepted.sent)};
  Peer& peer = peers_[from];
  peer.heard = now_;
  peer.latest = std::max(peer.latest, accepted.latest);
  peer.appended = std::max(peer.appended.value_or(sent), sent);
  if (overrules_ == from) overrules_.reset();
  advance();
}

// Commits what a quorum has accepted, moves the voters on, and renews the lease.
void Consensus::advance() {
  while (true) {
    if (!may_propose()) {
      std::set<HostId> accepted{self_};
      for (const auto& [id, peer] : peers_) {
        if (is_up_to_date(id)) accepted.insert(id);
      }
      if (is_quorum(accepted)) {
        commit();
        send_heartbeats();
      }
    }
    std::optional<ClusterMap> next = next_voters();
    if (!next) break;
    append(std::move(*next));
    voters_changed_ = latest_.stamp;
  }
  const Time heard = committed_.needs_majority ? quorum_heard() : Time::max();
  if (heard == Time::max()) {
    lease_ = heard;
    election_ = now_ + options_.lost_after;
  } else if (heard > slept_at_) {
    lease_ = heard + options_.election_timeout * 9 / 10;
    election_ = std::max(election_, heard + options_.lost_after);
  } else if (lease_ == Time::max()) {
    lease_ = now_;
  }
}

// Returns when this leader sent the newest Append that a quorum has answered.
Time Consensus::quorum_heard() const {
  std::vector<Time> times{Time::max()};
  for (const auto& [id, peer] : peers_) {
    if (latest_.find(id)->votes) times.push_back(peer.appended.value_or(Time::min()));
  }
  const auto middle = times.begin() + static_cast<std::ptrdiff_t>(times.size() / 2);
  std::ranges::nth_element(times, middle, std::greater{});
  return *middle;
}

// ---- who votes ----

// Returns the first other host that fits, or null.
template <typename Predicate>
const Host* Consensus::find_peer(Predicate fits) const {
  const auto found = std::ranges::find_if(
      latest_.hosts, [&](const Host& host) { return host.id != self_ && fits(host); });
  return found == latest_.hosts.end() ? nullptr : &*found;
}

// The map may be older than what this leader has heard, so only an answer in this term counts.
bool Consensus::answers(const Host& host) const {
  return host.id == self_ ||
         (peers_.at(host.id).appended && silence(now_, host.id) < options_.election_timeout);
}

// Returns the map with one voter more or less, if the voters should change.
std::optional<ClusterMap> Consensus::next_voters() const {
  if (const Host* const host = tied_voter()) return with_vote(latest_, host->id, false);
  if (!may_propose()) return must_undo() ? std::optional(committed_) : std::nullopt;
  if (const Host* const host = needless_voter()) return with_vote(latest_, host->id, false);

  // A host must know the key of each voter, or it could not follow that voter.
  const auto is_heard = [&](const Host& host) {
    return silence(now_, host.id) < options_.election_timeout;
  };
  const Host* const next = find_peer([&](const Host& host) {
    return !host.votes && should_vote(host) && is_up_to_date(host.id) && is_heard(host);
  });
  const auto is_behind = [&](const Host& host) {
    return is_heard(host) && !is_up_to_date(host.id);
  };
  if (next == nullptr || find_peer(is_behind) != nullptr) return std::nullopt;
  const std::size_t voters = count_voters(latest_);
  if (latest_.needs_majority) {
    const bool would_be_two = voters == 1 &&
                              std::ranges::count_if(latest_.hosts, should_vote) == 2 &&
                              should_vote(*latest_.find(self_));
    return would_be_two ? std::nullopt : std::optional(with_vote(latest_, next->id, true));
  }
  if (voters == 1) return with_vote(latest_, next->id, true);
  const Host& second = *find_peer([](const Host& host) { return host.votes; });
  if (second.presence == Presence::Lost) return with_vote(latest_, second.id, false);
  // Before a third host votes, both others must agree that neither goes on alone.
  if (!is_heard(second)) return std::nullopt;
  ClusterMap strict = latest_;
  strict.needs_majority = true;
  return strict;
}

// Returns true if the latest map waits for a new voter that is lost.
bool Consensus::must_undo() const {
  if (committed_.stamp.term != term_) return false;
  // This leader has proposed that a two-host run needs a majority from now on, and the other host
  // has fallen silent before it has agreed.
  if (!committed_.needs_majority) {
    return latest_.needs_majority && find_peer([&](const Host& host) {
             return host.votes && silence(now_, host.id) >= options_.lost_after;
           });
  }
  // The maps differ by one voter, so each quorum of one meets each quorum of the other.
  return find_peer([&](const Host& host) {
           const Host* const before = committed_.find(host.id);
           return host.votes && before != nullptr && !before->votes &&
                  silence(now_, host.id) >= options_.election_timeout;
         }) != nullptr;
}

// Returns a silent voter if exactly half of the voters answer, or else null. Without that voter,
// this half is a majority. The other half cannot elect a leader, with or without it.
//
// This is an ordinary change of one voter, which counts before it is committed. So it needs what
// Raft demands for each change: a committed map of this term, and no other open change.
const Host* Consensus::tied_voter() const {
  if (!committed_.needs_majority || committed_.stamp.term != term_) return nullptr;
  if (voters_changed_ > committed_.stamp) return nullptr;
  const auto is_silent = [&](const Host& host) {
    return host.votes && silence(now_, host.id) >= options_.election_timeout;
  };
  const auto is_with_leader = [&](const Host& host) { return host.votes && answers(host); };
  const auto with = static_cast<std::size_t>(std::ranges::count_if(latest_.hosts, is_with_leader));
  return 2 * with == count_voters(latest_) ? find_peer(is_silent) : nullptr;
}

// Returns a host that should lose its vote, or null. The leader removes a voter only if most of the
// remaining voters answer. So it may have to remove a lost voter before one that wants to leave.
const Host* Consensus::needless_voter() const {
  const auto is_going = [](const Host& host) {
    return host.votes && host.presence != Presence::Active && host.presence != Presence::Lost;
  };
  const auto is_dispensable = [&](const Host& host) {
    int balance = 0;
    for (const Host& other : latest_.hosts) {
      if (other.votes && other.id != host.id) balance += answers(other) ? 1 : -1;
    }
    return balance > 0;
  };
  const Host* const lost = find_peer([&](const Host& host) {
    return host.votes && host.presence == Presence::Lost && !answers(host) && is_dispensable(host);
  });
  if (lost != nullptr && (count_voters(latest_) > kFewestVoters || find_peer(is_going)))
    return lost;
  return find_peer([&](const Host& host) { return is_going(host) && is_dispensable(host); });
}

}  // namespace paceline::cluster
