#include "paceline/lockstep/coordinator/rounds/all_reduce.h"

#include <algorithm>
#include <cstdint>
#include <set>
#include <utility>

#include "paceline/base/check.h"
#include "paceline/base/text.h"

namespace paceline::lockstep {

// Leaves out the aggregators on the hosts of late workers, because the whole host may be frozen.
std::vector<core::Machine> AllReduce::machines() const {
  std::vector<core::Machine> all = aggregators_.usable(run_.machines.all());
  for (const WorkerId worker : run_.roster.present()) {
    // A worker without a share is never late, but its aggregator freezes with its host.
    const bool is_frozen = !job_.plan.shares.contains(worker) &&
                           run_.liveness.is_quiet(worker, layout_.size() * sizeof(float));
    if (!is_frozen && run_.roster.at(worker).state != MemberState::Late) continue;
    for (core::Machine& machine : all) {
      if (!machine.is_local && worker.value - machine.first_worker < machine.workers)
        machine.servers.clear();
    }
  }
  return all;
}

// Says whether a step should wait for a group that still forms. `own_seconds` is the time of an
// exchange over Paceline's own links. If the user wants all workers, the run waits for its first
// group, so that even a short training uses it.
bool AllReduce::waits_for_group(double own_seconds) const {
  constexpr double kFirstFormingSeconds = 0.5;  // Seconds, between those of Gloo and of NCCL.
  if (groups_.has_failed()) return false;
  if (!groups_.forming_seconds() && job_.planner_input.user.wants_all_workers()) return true;
  return own_seconds > groups_.forming_seconds().value_or(kFirstFormingSeconds);
}

double AllReduce::regroup_seconds(const Round& round) const {
  const bool uses_group = groups_.id() != 0 && round.assign.route.group == groups_.id();
  return uses_group ? groups_.forming_seconds().value_or(0) : 0;
}

std::optional<Spread> AllReduce::slices_for(std::span<const Candidate> workers) const {
  const Plan& plan = job_.plan;
  const auto is_remote = [&](const auto& share) { return run_.roster.is_remote(share.first); };
  if (plan.mode == protocol::Mode::Synchronous && std::ranges::none_of(plan.shares, is_remote))
    return within_host(job_.planner_input, plan.encoding);
  return workers.size() > 1 ? spread(job_.planner_input, workers, plan.encoding) : std::nullopt;
}

// Each round may have other aggregators.
void AllReduce::route(Round& round, std::span<const Candidate> workers, bool needs_means) {
  const Plan& plan = job_.plan;
  round.assign.route.workers = round.count(Round::State::Working);
  std::vector<WorkerId> members;
  if (plan.suits_collective() && !needs_means) members = plan.workers();
  const std::uint64_t group = groups_.form(members, round.assign.round);
  double seconds = 0;
  for (const WorkerId worker : members)
    seconds =
        std::max(seconds, run_.links.of(worker).seconds(2 * job_.planner_input.float32_bytes));
  if (group != 0 && (!groups_.is_forming() || waits_for_group(seconds))) {
    round.assign.route.group = group;
    round.timeout = aggregators_.timeout(seconds);
    if (!groups_.is_proven()) round.timeout += Groups::kMaxForming;
  } else if (const auto slices = slices_for(workers)) {
    round.assign.slicing = slices->slicing;
    round.assign.route.owners = slices->owners;
    round.timeout = aggregators_.timeout(slices->seconds);
  }
  round.layout = layout_.sliced(round.assign.slicing).value();
}

// ---- what the workers send ----

bool AllReduce::take(WorkerId worker, const protocol::Bucket& bucket, const Payload& payload) {
  Round* const round = open_.find(worker, bucket.exchange);
  if (round == nullptr) return true;
  const protocol::Assign& assign = round->assign;
  if (bucket.exchange.index > round->committed) return false;
  if (bucket.index >= round->layout.buckets()) return false;
  // A new attempt repeats the last bucket, and the first copy has served as the offer.
  const bool is_offer =
      bucket.index == 0 && !is_spread(assign.route) && !round->exchange.vectors.contains(worker);
  if (is_offer && !take(worker, offer_of(bucket))) return false;
  if (bucket.attempt != assign.route.attempt) return true;
  if (bucket.workers != assign.route.workers ||
      bucket.format != round->layout.format(bucket.index, assign.encoding.compression)) {
    return false;
  }
  if (bucket.is_final) round->expect_final_merge();
  Payload mean;
  const Averager::Taken taken = averager_.take(worker, bucket, payload, &mean);
  if (mean && round->forwarder) round->exchange.means[bucket.index] = mean;
  if (mean && round->measures_mean) {
    float& largest = round->exchange.largest_mean;
    largest = std::max(largest, magnitude_of(bucket.format, mean).largest);
  }
  if (taken == Averager::Taken::Averaged) ++round->exchange.averaged;
  return taken != Averager::Taken::Broken;
}

bool AllReduce::take(WorkerId worker, const protocol::Offer& offer, const Payload&) {
  Round* const round = open_.find(worker, offer.exchange);
  if (round == nullptr) return true;
  if (offer.exchange.index > round->committed || offer.steps > round->assign.steps) return false;
  if (offer.is_final) round->expect_final_merge();
  const Round::Vector vector{.offer = offer,
                             .worked = run_.out.now() - round->shares[worker].began};
  return round->exchange.vectors.try_emplace(worker, vector).second;
}

// The forwarder passes the means on before it says that it has gathered them.
bool AllReduce::take(WorkerId worker, const protocol::Mean& mean, const Payload& payload) {
  Round* const round = open_.find(worker, mean.exchange);
  if (round == nullptr || round->forwarder != worker || mean.attempt != round->assign.route.attempt)
    return true;
  if (!is_spread(round->assign.route) || mean.index >= round->layout.buckets() ||
      !fits(round->layout.format(mean.index, round->assign.encoding.compression), payload)) {
    return false;
  }
  round->exchange.means[mean.index] = payload;
  return true;
}

void AllReduce::take(WorkerId worker, const protocol::Gathered& gathered) {
  Round* const round = open_.find(worker, gathered.exchange);
  if (round == nullptr || gathered.attempt != round->assign.route.attempt) return;
  const auto vector = round->exchange.vectors.find(worker);
  if (vector != round->exchange.vectors.end()) vector->second.has_gathered = true;
  round->exchange.largest_mean = std::max(round->exchange.largest_mean, gathered.largest_mean);
}

// ---- lost aggregators and groups ----

void AllReduce::forget(WorkerId worker) {
  averager_.forget(worker);
  groups_.forget(worker);
}

// A group that the round has not used has no leftover call, so it stays.
void AllReduce::abort(const Round& round) {
  for (const auto& [worker, share] : round.shares) averager_.forget(worker);
  groups_.end(round.assign.route.group);
}

void AllReduce::take(WorkerId worker, const protocol::Unreachable& unreachable) {
  take_slices_from([&](NodeId owner) {
    if (owner != unreachable.aggregator) return false;
    aggregators_.pause(owner, cat("worker ", worker, " cannot reach it"));
    return true;
  });
}

// Nobody knows which aggregator holds an attempt up. The workers dial them again after the pause,
// and then name those that do not answer.
void AllReduce::tick() {
  groups_.tick();
  for (const Round& round : open_.all) {
    const std::optional<Time>& offered = round.exchange.offered;
    if (!offered || run_.out.now() - *offered <= round.timeout) continue;
    const std::string why = cat("an exchange has taken more than ", seconds_text(round.timeout));
    if (groups_.id() != 0 && round.assign.route.group == groups_.id()) groups_.fail(why);
    for (const NodeId owner : round.assign.route.owners) {
      if (owner != kCoordinator) aggregators_.pause(owner, why);
    }
  }
  std::set<NodeId> usable;
  for (const core::Machine& machine : machines()) {
    for (const std::uint32_t server : machine.servers) usable.insert(server_node(server));
  }
  take_slices_from([&](NodeId owner) { return !usable.contains(owner); });
}

// All workers can reach the coordinator, so it takes these slices for the rest of the open rounds.
void AllReduce::take_slices_from(const std::function<bool(NodeId)>& is_lost) {
  for (Round& round : open_.all) {
    bool has_changed = false;
    for (NodeId& owner : round.assign.route.owners) {
      if (owner == kCoordinator || !is_lost(owner)) continue;
      owner = kCoordinator;
      has_changed = true;
    }
    if (has_changed) reroute(round);
  }
}

void AllReduce::repeat(Round& round, const std::string& why) {
  for (NodeId& owner : round.assign.route.owners) {
    if (owner != kCoordinator) aggregators_.pause(owner, why);
    owner = kCoordinator;
  }
  reroute(round);
}

void AllReduce::reroute(Round& round) {
  ++round.assign.route.attempt;
  groups_.end(std::exchange(round.assign.route.group, 0));
  round.assign.route.workers = round.count(Round::State::Working);
  round.exchange.averaged = 0;
  round.exchange.largest_mean = 0;
  round.exchange.means.clear();
  round.exchange.offered.reset();
  for (auto& [worker, vector] : round.exchange.vectors) vector.has_gathered = false;
  round.tell_all(run_.out, protocol::Reroute{round.assign.round, round.assign.route});
}

// ---- from the vectors to the result ----

// The guard compares all vectors of an exchange at once.
std::vector<core::GradientGuard::Push> AllReduce::unchecked(const Round& round) const {
  const Round::Exchange& exchange = round.exchange;
  std::vector<core::GradientGuard::Push> pushes;
  double weight = 0;
  for (const auto& [worker, vector] : exchange.vectors) {
    if (vector.is_checked || !round.is_working(worker)) continue;
    const protocol::Offer& offer = vector.offer;
    pushes.push_back({worker, offer.weight > 0 ? offer.norm : 0, offer.weight});
    weight += offer.weight;
  }
  if (pushes.size() < round.count(Round::State::Working)) return {};
  for (core::GradientGuard::Push& push : pushes) push.share = weight > 0 ? push.share / weight : 0;
  return pushes;
}

void AllReduce::accept(Round& round, std::span<const core::GradientGuard::Push> checked) {
  for (const core::GradientGuard::Push& push : checked)
    round.exchange.vectors[push.worker].is_checked = true;
}

bool AllReduce::is_under_way(const Round& round) const {
  const auto counts = [&](const auto& entry) { return round.is_working(entry.first); };
  return std::ranges::any_of(round.exchange.vectors, counts);
}

// A round only loses workers, so their number tells whether the attempt has the right ones.
std::optional<double> AllReduce::advance(Round& round) {
  Round::Exchange& exchange = round.exchange;
  const protocol::Route& route = round.assign.route;
  std::erase_if(exchange.vectors,
                [&](const auto& entry) { return !round.is_working(entry.first); });
  if (exchange.vectors.empty()) {
    exchange.offered.reset();
    return std::nullopt;
  }
  const bool has_lost_group = route.group != 0 && route.group != groups_.id();
  if (has_lost_group || route.workers != round.count(Round::State::Working)) reroute(round);
  if (exchange.vectors.size() < route.workers) return std::nullopt;
  double weight = 0;
  bool have_gathered = true;
  for (const auto& [worker, vector] : exchange.vectors) {
    PACELINE_CHECK(vector.is_checked, "the guard has seen each vector of a mean");
    weight += vector.offer.weight;
    have_gathered = have_gathered && vector.has_gathered;
  }
  // `is_unseen` means that the means bypass the coordinator, through aggregators or a collective.
  // An exchange with only step flags passes the coordinator even if the round has a group.
  const bool is_unseen = is_spread(route) || (route.group != 0 && exchange.averaged == 0);
  if (is_unseen && !exchange.offered) exchange.offered = run_.out.now();
  // The coordinator's own means go before the Commit, on the same links.
  if (is_unseen ? !have_gathered : exchange.averaged < round.layout.buckets()) return std::nullopt;
  if (is_unseen && route.group != 0) groups_.committed();
  if (weight == 0) return weight;  // The exchange has only step flags.
  // Only the means show the true size of a sparse message.
  std::uint64_t bytes = 0;
  for (const auto& [index, mean] : exchange.means) {
    const BucketFormat format = round.layout.format(index, round.assign.encoding.compression);
    bytes += size_of(mean) / summands_of(format, mean).size();
  }
  if (bytes == 0)
    bytes = static_cast<std::uint64_t>(job_.planner_input.bytes(round.assign.encoding));
  for (const auto& [worker, vector] : exchange.vectors) {
    if (vector.offer.weight > 0) run_.metrics.count_push(worker, bytes);
  }
  run_.metrics.count_pull(route.workers * bytes);
  return weight;
}

}  // namespace paceline::lockstep
