#include "paceline/cluster/agent.h"

#include <algorithm>
#include <type_traits>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/cluster/checkpoint_copier.h"
#include "paceline/cluster/consensus.h"
#include "paceline/cluster/ending.h"
#include "paceline/cluster/hosts.h"
#include "paceline/cluster/placement.h"
#include "paceline/cluster/planner.h"
#include "paceline/cluster/requests.h"
#include "paceline/cluster/servers.h"
#include "paceline/cluster/workers.h"
#include "paceline/core/clock.h"

namespace paceline::cluster {
namespace {

constexpr int kReportsInTimeout = 3;

Error run_is_over() { return {Code::Unavailable, "the run is over on that machine"}; }

// Processes belong where the committed map says. A host that is not committed yet must be able to
// answer the leader, so it gets links, but no workers.
std::shared_ptr<const ClusterMap> map_for_links(const Consensus& consensus) {
  auto map = std::make_shared<ClusterMap>(consensus.committed());
  for (Host host : consensus.latest().hosts) {
    if (!map->hosts.empty() && host.id <= map->hosts.back().id) continue;
    host.offer.workers = 0;
    map->next_host = host.id + 1;
    map->hosts.push_back(std::move(host));
  }
  return map;
}

}  // namespace

ClusterMap first_map(const Options& options, Offer first, std::string token,
                     std::string owner_key) {
  first.is_secondary = false;
  ClusterMap map;
  map.needs_majority = !options.both_go_on;
  map.hosts = {{.id = kFirstHost, .offer = std::move(first), .is_trusted = true, .votes = true}};
  map.next_host = kFirstHost + 1;
  map.token = std::move(token);
  map.owner_key = std::move(owner_key);
  map.engine = options.engine;
  if (map.engine == core::Engine::ParameterServer) map.shards = place_shards(map, options);
  return map;
}

// A step has two halves. First the input updates the state of the part that it concerns. Then all
// parts act on their state, always in the same order. The parts get the time of a Clock. All times
// that enter or leave the agent are real.
class Agent::Impl {
 public:
  Impl(Options options, HostId self, ClusterMap map, Time now)
      : options_(options),
        parts_{options_, self, turn_, children_},
        consensus_(self, map, {options.election_timeout, options.lost_after, options.seed}, now),
        shown_(std::move(map)),
        may_start_(self != kFirstHost) {
    turn_.wake = now;
  }

  Outputs step(Time real, const Input& input);
  Time next_tick() const {
    if (ending_.has_exited()) return Time::max();
    return clock_.to_real(std::min(turn_.wake, consensus_.next_tick()));
  }
  const core::Clock& clock() const { return clock_; }
  Consensus& consensus() { return consensus_; }
  const MinorityWatch& minority() const { return minority_; }
  std::vector<ScriptFailure> script_failures();

 private:
  // State that exists only while this host is the leader. Each term gets a new one.
  struct Lead {
    Lead(Parts parts, bool begins_the_run) : planner(parts, begins_the_run) {}
    Planner planner;
    Time plans_at = Time::min();  // Time of the next change, unless news come.
    bool had_lease = true;
  };
  // The last report that this host has sent to a leader.
  struct Sent {
    HostReport report;
    std::optional<HostId> to;
    Time at{};
    std::uint64_t number = 0;
  };
  struct Progress {
    std::uint64_t applied = 0;
    std::optional<std::uint64_t> shared;  // Samples that another host knows of.
  };

  void on(const Tick&) {}
  void on(const Heard& heard);
  void on(const Traffic& traffic);
  void on(const ChildSaid& said);
  void on(const ChildEnded& ended);
  void on(const Signalled& signalled) { ending_.take(signalled); }
  void on(const Asked& asked);
  void on(const CheckpointFetched& fetched);

  void follow_map();
  void follow_lead();
  void start_anew();
  void supervise();
  void report();
  bool plan();
  void note_progress(const core::RunStats& stats);
  void plan_soon() {
    if (lead_) lead_->plans_at = Time::min();
  }

  Options options_;
  core::Clock clock_{options_.election_timeout / 3};
  Turn turn_;
  Children children_{turn_};
  Parts parts_;
  Consensus consensus_;
  Workers workers_{parts_};
  Servers servers_{parts_};
  CheckpointCopier copier_{parts_};
  Requests requests_{parts_};
  MinorityWatch minority_{parts_, consensus_};
  Ending ending_{parts_, consensus_, workers_, minority_};
  std::optional<Lead> lead_;
  ClusterMap shown_;             // The committed map that the user and the links know.
  std::optional<Stamp> routed_;  // A later map whose hosts the links also know.
  Sent sent_;
  Progress progress_;
  std::uint64_t reached_ = 0;  // Newest progress of a coordinator that trains, on whichever host.
  // The first host starts nothing else until its coordinator has checked the checkpoint.
  bool may_start_;
  bool has_led_ = false;
};

Outputs Agent::Impl::step(Time real, const Input& input) {
  if (ending_.has_exited()) {
    if (const auto* asked = std::get_if<Asked>(&input)) requests_.add(*asked);
    requests_.refuse_all(run_is_over());
    return std::exchange(turn_.outputs, {});
  }
  const Duration freeze = clock_.advance(real);
  if (freeze > Duration{}) consensus_.slept(turn_.now, freeze);
  const Time now = turn_.now = clock_.from_real(real);
  turn_.real_time = real;
  turn_.wake = Time::max();
  std::visit([&](const auto& what) { on(what); }, input);
  if (now >= consensus_.next_tick()) consensus_.tick(now);
  while (!ending_.has_exited()) {
    const bool was_leading = consensus_.is_leader();
    const bool was_leaving = ending_.is_leaving();
    follow_map();
    follow_lead();
    supervise();
    report();
    if (plan()) continue;
    minority_.advance();
    if (const std::optional<Outage>& outage = minority_.outage())
      requests_.refuse_all(refusal_during(*outage));
    requests_.answer(consensus_.committed(), consensus_.leader(now));
    ending_.advance();
    if (was_leading == consensus_.is_leader() && was_leaving == ending_.is_leaving()) break;
  }
  if (ending_.is_closing()) requests_.refuse_all(run_is_over());
  for (Consensus::Outgoing& outgoing : consensus_.take_messages()) {
    std::visit(
        [&](auto& message) {
          turn_.emit(SendTo{outgoing.to, std::move(message)});
        },
        outgoing.message);
  }
  clock_.expect_tick(next_tick());
  Outputs outputs = std::exchange(turn_.outputs, {});
  std::stable_partition(outputs.begin(), outputs.end(),
                        [](const Output& output) { return !std::holds_alternative<Exit>(output); });
  return outputs;
}

// ---- inputs ----

void Agent::Impl::on(const Heard& heard) {
  if (heard.from == parts_.self) return;
  std::visit(
      [&]<typename What>(const What& message) {
        if constexpr (!std::is_same_v<What, HostReport>) {
          consensus_.receive(turn_.now, heard.from, message);
        } else if (lead_ &&
                   lead_->planner.reports().take(consensus_.latest(), heard.from, message)) {
          plan_soon();
        }
      },
      heard.message);
  const auto* const append = std::get_if<Append>(&heard.message);
  if (append != nullptr && append->progress > 0 && consensus_.leader(turn_.now) == heard.from)
    reached_ = append->progress;
}

void Agent::Impl::on(const Traffic& traffic) {
  consensus_.hear(turn_.now, traffic.from);
  if (lead_ && shown_.find(traffic.from) != nullptr) lead_->planner.reports().hear(traffic.from);
}

void Agent::Impl::on(const ChildSaid& said) {
  const std::optional<NodeId> node = children_.note(said);
  if (!node) return;
  if (const auto* cache = std::get_if<CacheSaved>(&said.event)) copier_.note(cache->progress);
  if (node == kCoordinator) {
    const Child& child = *children_.find(kCoordinator);
    may_start_ |= child.listens && !shown_.stopping;
    if (child.stats) {
      note_progress(*child.stats);
      copier_.note(child.stats->checkpoints.newest);
    }
    plan_soon();
  }
  // Once training has begun, the others go on without a process that cannot start.
  const auto* const cannot = std::get_if<CannotStart>(&said.event);
  if (cannot == nullptr || parts_.self != kFirstHost || !lead_) return;
  if (consensus_.latest().stage != Stage::New) return;
  Error error = cannot->error;
  error.what = cat(to_string(*node), ": ", error.what);
  ending_.take(failure_termination(shown_, std::move(error)));
}

void Agent::Impl::on(const ChildEnded& ended) {
  children_.note(ended);
  plan_soon();
}

void Agent::Impl::on(const Asked& asked) {
  requests_.add(asked);
  plan_soon();
}

void Agent::Impl::on(const CheckpointFetched& fetched) {
  copier_.take(fetched);
  if (lead_) lead_->planner.take(fetched);
  plan_soon();
}

void Agent::Impl::note_progress(const core::RunStats& stats) {
  if (!stats.training) return;
  reached_ = progress_.applied = stats.samples.applied;
  consensus_.set_progress(progress_.applied);
  const auto is_in_touch = [&](const Host& host) {
    return host.votes && host.id != parts_.self && host.presence == Presence::Active &&
           consensus_.silence(turn_.now, host.id) < options_.election_timeout;
  };
  if (!progress_.shared || std::ranges::any_of(shown_.hosts, is_in_touch)) {
    progress_.shared = progress_.applied;
  }
}

// ---- acting ----

void Agent::Impl::follow_map() {
  const ClusterMap& map = consensus_.committed();
  const bool is_overruled = consensus_.take_overruled();
  const bool has_changed = is_overruled || map.stamp != shown_.stamp;
  if (has_changed || routed_ != consensus_.latest().stamp) {
    routed_ = consensus_.latest().stamp;
    turn_.emit(Route{map_for_links(consensus_)});
  }
  if (is_overruled) start_anew();
  if (!has_changed) return;
  announce(shown_, map, parts_);
  shown_ = map;
  may_start_ |= map.leader != parts_.self;
  plan_soon();
}

void Agent::Impl::start_anew() {
  if (ending_.is_closing()) return;
  const std::uint64_t shared = std::min(progress_.shared.value_or(0), progress_.applied);
  turn_.notify(
      cat("warning: the other machine has trained more since the two lost each other. The last ",
          progress_.applied - shared, options_.is_script ? " steps" : " samples",
          " here do not count"));
  progress_ = {};
  reached_ = 0;
  consensus_.set_progress(0);
  lead_.reset();
  children_.dismiss(kCoordinator);
  workers_.start_anew();
  servers_.start_anew(consensus_.committed());
}

void Agent::Impl::follow_lead() {
  if (lead_ && !consensus_.is_leader()) {
    lead_.reset();
    children_.dismiss(kCoordinator);
  }
  if (lead_ || !consensus_.is_leader()) return;
  const bool begins_the_run = !std::exchange(has_led_, true) && parts_.self == kFirstHost;
  lead_.emplace(parts_, begins_the_run);
}

void Agent::Impl::supervise() {
  const bool is_open = may_start_ && !ending_.is_closing();
  const bool leads = lead_ && shown_.leader == parts_.self;
  if (is_open) servers_.match(shown_);
  if (is_open) copier_.match(shown_);
  workers_.match(shown_, leads, is_open && !ending_.is_leaving());
}

void Agent::Impl::report() {
  const std::optional<HostId> leader = consensus_.leader(turn_.now);
  if (!leader) return sent_.to.reset();
  HostReport report{.term = shown_.stamp.term};
  workers_.add_to(report);
  servers_.add_to(report);
  copier_.add_to(report);
  ending_.add_to(report);
  const Duration pause =
      std::min(options_.election_timeout, options_.lost_after) / kReportsInTimeout;
  const bool is_known = report == sent_.report && leader == sent_.to;
  if (is_known && (lead_ || !turn_.has_come(sent_.at + pause))) return;
  sent_ = {report, leader, turn_.now, sent_.number + 1};
  report.number = sent_.number;
  if (!lead_) {
    turn_.has_come(sent_.at + pause);
    turn_.emit(SendTo{*leader, std::move(report)});
  } else if (lead_->planner.reports().take(consensus_.latest(), parts_.self, std::move(report))) {
    plan_soon();
  }
}

// Returns true if it has proposed a map.
bool Agent::Impl::plan() {
  if (!lead_ || ending_.is_closing()) return false;
  Planner& planner = lead_->planner;
  // A leader without a lease may itself be cut off. So when the lease returns, the leader restarts
  // the silence timers of all hosts, and does not declare them lost.
  const bool has_lease = turn_.now < consensus_.lease();
  if (!std::exchange(lead_->had_lease, has_lease) && has_lease) planner.reports().hear_all();
  const bool may_plan = has_lease && consensus_.may_propose();
  if (may_plan && turn_.has_come(lead_->plans_at)) {
    const Time wake = std::exchange(turn_.wake, Time::max());
    ClusterMap next = shown_;
    planner.take_over(next, consensus_.silence(turn_.now, shown_.leader));
    planner.expire_token(next);
    requests_.apply(next);
    retire_restarted_hosts(next, shown_.next_host, planner.reports(), options_);
    planner.plan(next);
    if (next.coordinator != shown_.coordinator) next.reached = std::max(next.reached, reached_);
    lead_->plans_at = turn_.wake;
    turn_.wake = std::min(wake, turn_.wake);
    if (next != shown_) {
      consensus_.propose(turn_.now, std::move(next));
      plan_soon();
      return true;
    }
  }
  if (planner.termination()) {
    ending_.take(*planner.termination());
    return false;
  }
  const bool had_coordinator = children_.find(kCoordinator) != nullptr;
  planner.match(shown_, clock_.to_real(consensus_.lease()), may_plan);
  if (had_coordinator || children_.find(kCoordinator) == nullptr) return false;
  plan_soon();  // The new coordinator has a deadline.
  return true;
}

std::vector<ScriptFailure> Agent::Impl::script_failures() {
  std::vector<ScriptFailure> all = workers_.script_failures();
  for (const Host& host : shown_.hosts) {
    const HostReport* const report = lead_ ? lead_->planner.reports().of(host.id) : nullptr;
    if (report == nullptr || host.id == parts_.self) continue;
    all.insert(all.end(), report->script_failures.begin(), report->script_failures.end());
  }
  return all;
}

// ---- the public side ----

Agent::Agent(Options options, HostId self, ClusterMap map, Time now)
    : impl_(std::make_unique<Impl>(options, self, std::move(map), now)) {}
Agent::~Agent() = default;

Outputs Agent::step(Time now, const Input& input) { return impl_->step(now, input); }
Time Agent::next_tick() const { return impl_->next_tick(); }
void Agent::slept(Time now, Duration length) {
  impl_->consensus().slept(impl_->clock().from_real(now), length);
}
const ClusterMap& Agent::map() const { return impl_->consensus().committed(); }
const ClusterMap& Agent::latest_map() const { return impl_->consensus().latest(); }
std::optional<HostId> Agent::leader(Time now) const {
  return impl_->consensus().leader(impl_->clock().from_real(now));
}
bool Agent::has_majority() const { return !impl_->minority().is_alone(); }
const std::optional<Outage>& Agent::outage() const { return impl_->minority().outage(); }
std::vector<ScriptFailure> Agent::script_failures() const { return impl_->script_failures(); }

Error refusal_during(const Outage& outage) {
  return {Code::Unavailable, outage.cause,
          "the run admits no machine and obeys no command until they answer. If they have "
          "restarted or are gone, press Ctrl+C on the run's machines, and resume it"};
}

}  // namespace paceline::cluster
