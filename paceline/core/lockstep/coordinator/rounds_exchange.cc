#include <algorithm>
#include <set>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/lockstep/coordinator/rounds.h"
#include "paceline/core/lockstep/replica.h"

// This file has the part of Rounds that leads an exchange to its Commit.
namespace paceline::core::lockstep {

std::uint32_t Rounds::working(const Round& round) const {
  return static_cast<std::uint32_t>(std::ranges::count_if(
      round.shares, [](const auto& each) { return each.second.state == State::Working; }));
}

void Rounds::tell_all(const Round& round, const protocol::Message& message,
                      const Payload& payload) {
  for (const auto& [worker, share] : round.shares) {
    if (share.state == State::Working || share.state == State::Late)
      out_.send(worker_node(worker), message, payload);
  }
}

// It returns null if the worker's message comes too late.
Rounds::Round* Rounds::find_open(WorkerId worker, const protocol::ExchangeId& exchange) {
  const auto round =
      std::ranges::find(open_, exchange.round, [](const Round& each) { return each.assign.round; });
  if (round == open_.end() || exchange.index < round->committed) return nullptr;
  const auto share = round->shares.find(worker);
  return share != round->shares.end() && share->second.state == State::Working ? &*round : nullptr;
}

// ---- what the workers send ----

bool Rounds::take(WorkerId worker, const protocol::Piece& piece, const Payload& payload) {
  Round* const round = find_open(worker, piece.exchange);
  if (round == nullptr) return true;
  const protocol::Assign& assign = round->assign;
  if (piece.exchange.index > round->committed) return false;
  if (piece.index == kCodeWord) return take_word(worker, *round, piece, payload);
  if (piece.index >= round->layout.pieces() || round->exchange.reducer) return false;
  // A new attempt repeats the last piece, and the first copy has served as the offer.
  const bool is_offer =
      piece.index == 0 && !is_spread(assign.route) && !round->exchange.vectors.contains(worker);
  if (is_offer && !take(worker, {piece.exchange, piece.weight, piece.steps, piece.norm,
                                 piece.is_pinned, piece.base, piece.largest_change}))
    return false;
  if (piece.attempt != assign.route.attempt) return true;
  if (piece.workers != assign.route.workers ||
      piece.format != round->layout.format(piece.index, assign.encoding.compression)) {
    return false;
  }
  Payload mean;
  const Averager::Taken taken = averager_.take(worker, piece, payload, &mean);
  if (mean && round->witness) round->exchange.means[piece.index] = mean;
  if (mean && merges(assign.mode)) {
    float& largest = round->exchange.largest_mean;
    largest = std::max(largest, largest_in(piece.format, mean));
  }
  if (taken == Averager::Taken::Averaged) ++round->exchange.averaged;
  return taken != Averager::Taken::Broken;
}

bool Rounds::take(WorkerId worker, const protocol::Offer& offer) {
  Round* const round = find_open(worker, offer.exchange);
  if (round == nullptr) return true;
  if (offer.exchange.index > round->committed || offer.steps > round->assign.steps) return false;
  return !round->exchange.reducer && add_vector(worker, *round, offer, nullptr);
}

bool Rounds::add_vector(WorkerId worker, Round& round, const protocol::Offer& offer, Payload word) {
  const Vector vector{
      .offer = offer, .worked = out_.now() - round.shares[worker].began, .word = std::move(word)};
  return round.exchange.vectors.try_emplace(worker, vector).second;
}

// The witness passes the means on before it says that it has gathered them.
bool Rounds::take(WorkerId worker, const protocol::Mean& mean, const Payload& payload) {
  Round* const round = find_open(worker, mean.exchange);
  if (round == nullptr || round->witness != worker || mean.attempt != round->assign.route.attempt)
    return true;
  if (!is_spread(round->assign.route) || mean.index >= round->layout.pieces() ||
      !fits(round->layout.format(mean.index, round->assign.encoding.compression), payload)) {
    return false;
  }
  round->exchange.means[mean.index] = payload;
  return true;
}

bool Rounds::take_word(WorkerId worker, Round& round, const protocol::Piece& piece,
                       const Payload& word) {
  Exchange& exchange = round.exchange;
  if (round.assign.mode != protocol::Mode::Coded) return false;
  stats_.bytes.pushed += size_of(word);
  if (!exchange.reducer) {
    if (!exchange.vectors.empty()) return false;
    std::vector<WorkerId> workers;
    for (const auto& [each, share] : round.shares) workers.push_back(each);
    exchange.reducer = code_->reducer(round.assign.round, workers, round.assign.ranks, pool_);
    for (const auto& [each, share] : round.shares) {
      if (share.state != State::Working) exchange.reducer->drop(each);
    }
  }
  return add_vector(worker, round,
                    {piece.exchange, piece.weight, piece.steps, piece.norm, piece.is_pinned}, word);
}

bool Rounds::take(WorkerId worker, const protocol::Extension& extension, const Payload& payload) {
  stats_.bytes.pushed += size_of(payload);
  const auto round = std::ranges::find(open_, extension.push.step,
                                       [](const Round& each) { return each.assign.round; });
  return round == open_.end() || !round->exchange.reducer ||
         round->exchange.reducer->take(worker, extension, payload);
}

void Rounds::take(WorkerId worker, const protocol::Gathered& gathered) {
  Round* const round = find_open(worker, gathered.exchange);
  if (round == nullptr || gathered.attempt != round->assign.route.attempt) return;
  const auto vector = round->exchange.vectors.find(worker);
  if (vector != round->exchange.vectors.end()) vector->second.has_gathered = true;
  round->exchange.largest_mean = std::max(round->exchange.largest_mean, gathered.largest_mean);
}

// ---- lost aggregators ----

void Rounds::take(WorkerId worker, const protocol::Unreachable& unreachable) {
  take_slices_from([&](NodeId owner) {
    if (owner != unreachable.aggregator) return false;
    aggregators_.pause(owner, cat("worker ", worker, " cannot reach it"));
    return true;
  });
}

// Nobody knows which aggregator holds an attempt up. The workers dial them anew after the pause,
// and then name those that do not answer.
void Rounds::tick() {
  for (const Round& round : open_) {
    const std::optional<Time>& offered = round.exchange.offered;
    if (!offered || out_.now() - *offered <= round.patience) continue;
    for (const NodeId owner : round.assign.route.owners) {
      if (owner == kCoordinator) continue;
      aggregators_.pause(owner,
                         cat("an exchange has taken more than ", seconds_text(round.patience)));
    }
  }
  std::set<NodeId> usable;
  for (const Machine& machine : machines()) {
    for (const std::uint32_t server : machine.servers) usable.insert(server_node(server));
  }
  take_slices_from([&](NodeId owner) { return !usable.contains(owner); });
}

// All workers can reach the coordinator, so it takes these slices for the rest of the open rounds.
void Rounds::take_slices_from(const std::function<bool(NodeId)>& is_lost) {
  for (Round& round : open_) {
    bool has_changed = false;
    for (NodeId& owner : round.assign.route.owners) {
      if (owner == kCoordinator || !is_lost(owner)) continue;
      owner = kCoordinator;
      has_changed = true;
    }
    if (has_changed) reroute(round);
  }
}

void Rounds::reroute(Round& round) {
  ++round.assign.route.attempt;
  round.assign.route.workers = working(round);
  round.exchange.averaged = 0;
  round.exchange.largest_mean = 0;
  round.exchange.means.clear();
  round.exchange.offered.reset();
  for (auto& [worker, vector] : round.exchange.vectors) vector.has_gathered = false;
  tell_all(round, protocol::Reroute{round.assign.round, round.assign.route});
}

// ---- from the vectors to the Commit ----

// Plain vectors wait for each other. A code word waits only while there is nothing to compare it
// with.
void Rounds::screen(Round& round) {
  Exchange& exchange = round.exchange;
  std::vector<Guard::Push> pushes;
  double weight = 0;
  bool has_screened = false;
  for (const auto& [worker, vector] : exchange.vectors) {
    has_screened = has_screened || vector.is_screened;
    if (vector.is_screened || round.shares[worker].state != State::Working) continue;
    const protocol::Offer& offer = vector.offer;
    pushes.push_back({worker, offer.weight > 0 ? offer.norm : 0, offer.weight});
    weight += offer.weight;
  }
  const auto measure =
      merges(round.assign.mode) ? Guard::Measure::Change : Guard::Measure::Gradient;
  const bool can_compare =
      exchange.reducer && (has_screened || pushes.size() > 1 || guard_.has_history(measure));
  if (pushes.empty() || (pushes.size() < working(round) && !can_compare)) return;
  if (exchange.reducer) weight = static_cast<double>(round.shares.size());
  for (Guard::Push& push : pushes) push.share = weight > 0 ? push.share / weight : 0;
  if (round.shares.size() == 1) {
    guard_.learn(measure, pushes);
  } else if (const std::optional<WorkerId> outlier = guard_.screen(measure, pushes)) {
    doubt(*outlier, round);
    if (measure == Guard::Measure::Change) members_.find(*outlier)->worsen(Health::Spoiled);
    drop(*outlier, round.assign.round);
  }
  for (const Guard::Push& push : pushes) {
    Vector& vector = exchange.vectors[push.worker];
    vector.is_screened = true;
    if (!exchange.reducer || round.shares[push.worker].state != State::Working) continue;
    const protocol::Piece head{.exchange = vector.offer.exchange, .index = kCodeWord};
    if (!exchange.reducer->take(push.worker, head, std::exchange(vector.word, nullptr)))
      drop(push.worker, round.assign.round);
  }
}

void Rounds::decode(Round& round) {
  Reducer::Means means;
  const std::optional<Reducer::Result> result = round.exchange.reducer->advance(means, out_);
  for (const auto& [index, payload] : means) {
    stats_.bytes.pulled += working(round) * size_of(payload);
    tell_all(round, protocol::Mean{{round.assign.round, round.committed}, index}, payload);
    if (round.witness) round.exchange.means[index] = payload;
  }
  if (result) result->is_failed ? abort(round) : commit(round, result->weight);
}

// Under a code only a number travels without the code, and it needs no late worker.
bool Rounds::lacks_a_worker(Round& round) {
  bool lacks = false;
  for (const auto& [worker, share] : round.shares) {
    if (share.state == State::Late && round.assign.mode != protocol::Mode::Coded)
      drop(worker, round.assign.round);
    lacks = lacks || share.state == State::Dropped;
  }
  return lacks;
}

// No base moves before the Commit. A new attempt has no aggregator and no fed back error.
bool Rounds::admits_merge(Round& round) {
  float largest_change = 0;
  for (const auto& [worker, vector] : round.exchange.vectors)
    largest_change = std::max(largest_change, vector.offer.largest_change);
  const MergeGuard::Decision decision =
      merge_guard_.judge(round.assign, largest_change, round.exchange.largest_mean);
  if (decision != MergeGuard::Decision::Repeat) return decision == MergeGuard::Decision::Commit;
  for (NodeId& owner : round.assign.route.owners) {
    if (owner != kCoordinator) aggregators_.pause(owner, "a merge was too large");
    owner = kCoordinator;
  }
  reroute(round);
  return false;
}

// A round only loses workers, so their number tells whether the attempt has the right ones.
void Rounds::settle(Round& round) {
  Exchange& exchange = round.exchange;
  const protocol::Route& route = round.assign.route;
  std::erase_if(exchange.vectors,
                [&](const auto& each) { return round.shares[each.first].state != State::Working; });
  if (exchange.vectors.empty()) return exchange.offered.reset();
  if (!merges(round.assign.mode) && lacks_a_worker(round) && can_abort(round)) return abort(round);
  if (route.workers != working(round)) reroute(round);
  if (exchange.vectors.size() < route.workers) return;
  double weight = 0;
  bool have_gathered = true;
  for (const auto& [worker, vector] : exchange.vectors) {
    weight += vector.offer.weight;
    have_gathered = have_gathered && vector.has_gathered;
  }
  if (is_spread(route) && !exchange.offered) exchange.offered = out_.now();
  // The coordinator's own means go before the Commit, on the same links.
  if (is_spread(route) ? !have_gathered : exchange.averaged < round.layout.pieces()) return;
  if (merges(round.assign.mode) && !admits_merge(round)) return;
  // Only the means show the true size of a sparse message.
  std::uint64_t bytes = 0;
  for (const auto& [index, mean] : exchange.means) bytes += route.workers * size_of(mean);
  if (bytes == 0)
    bytes = route.workers * static_cast<std::uint64_t>(situation_.bytes(round.assign.encoding));
  stats_.bytes.pushed += bytes;
  stats_.bytes.pulled += bytes;
  commit(round, weight);
}

// A script that ends its step without a gradient has skipped its samples on purpose.
void Rounds::commit(Round& round, double weight) {
  const Exchange exchange = std::exchange(round.exchange, {});
  protocol::Commit message{.exchange = {round.assign.round, round.committed++}, .weight = weight};
  const Duration spread = out_.now() - exchange.offered.value_or(out_.now());
  message.spread_nanoseconds = static_cast<std::uint64_t>(spread.count());
  bool has_skipped = false;
  for (auto& [worker, share] : round.shares) {
    share.began = out_.now();
    if (share.state == State::Finished) {
      drop_skipper(worker, round);
      has_skipped = true;
      continue;
    }
    const auto vector = exchange.vectors.find(worker);
    const std::uint64_t steps = exchange.reducer                   ? 1
                                : vector == exchange.vectors.end() ? 0
                                : merges(round.assign.mode)        ? vector->second.offer.steps
                                                                   : 1;
    for (const protocol::Part& part : share.parts) {
      if (part.step >= round.assign.step + steps) add(message.missing, part.range);
    }
  }
  if (has_skipped) message.missing.emplace_back();  // Nothing is owed, but the step is not exact.
  stats_.pushes.applied += working(round);
  tell_all(round, message);
  if (merges(round.assign.mode)) {
    for (const auto& [worker, vector] : exchange.vectors)
      members_.find(worker)->base = common_id(round.assign.round, 1);
    return merge_log_.append(exchange.vectors.begin()->second.offer.base, round.assign,
                             round.layout, exchange.means);
  }
  merge_log_.clear();
  const bool has_means = exchange.reducer || exchange.means.size() == round.layout.pieces();
  if (!has_means || round.recorded.size() == journal_.capacity()) round.witness.reset();
  if (round.witness) round.recorded.push_back({exchange.means, message});
}

}  // namespace paceline::core::lockstep
