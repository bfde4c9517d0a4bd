#include <algorithm>

#include "paceline/core/lockstep/coordinator/rounds.h"
#include "paceline/core/lockstep/replica.h"

// This file has the part of Rounds that says who is late, and goes on without them.
namespace paceline::core::lockstep {

void Rounds::take(WorkerId worker, const protocol::RollCall& call) {
  if (Round* const round = find_open(worker, {call.round})) {
    round->shares[worker].has_begun = true;
    round->shares[worker].began = out_.now();
  }
}

std::optional<Holdup> Rounds::holdup() const {
  if (open_.empty() || open_.front().assign.mode == protocol::Mode::Alone) return std::nullopt;
  for (const Round& round : open_) {
    if (round.exchange.vectors.empty()) continue;
    return merges(round.assign.mode) ? holdup_in_merge(round) : holdup_in_step(round);
  }
  // No exchange is open, so only workers that have no round left are waiting.
  Holdup holdup{{open_.back().assign.round}};
  for (const Round& round : open_) {
    if (working(round) == 0) continue;
    if (round.committed == 0) return std::nullopt;
    holdup.ready.clear();
    for (const auto& [worker, share] : round.shares) {
      if (share.state == State::Working) holdup.awaited.insert(worker);
      if (share.state == State::Finished && members_.find(worker)) holdup.ready[worker] = 0;
    }
  }
  return holdup.awaited.contains(members_.main()) ? std::nullopt : std::optional(holdup);
}

// A host may freeze after its Offer. Its aggregator then holds up everybody, and only its silence
// shows who is late.
std::optional<Holdup> Rounds::holdup_in_step(const Round& round) const {
  if (!can_abort(round)) return std::nullopt;
  Holdup holdup{.place = {round.assign.round, round.committed}, .is_in_step = true};
  for (const auto& [worker, share] : round.shares) {
    if (share.state != State::Working) continue;
    const auto vector = round.exchange.vectors.find(worker);
    if (vector == round.exchange.vectors.end() ||
        members_.is_quiet(worker, layout_.size() * sizeof(float))) {
      holdup.awaited.insert(worker);
    } else {
      holdup.ready[worker] = to_seconds(vector->second.worked);
    }
  }
  const bool needs_main = holdup.awaited.contains(members_.main()) && !is_main_stalled(round);
  return needs_main ? std::nullopt : std::optional(holdup);
}

// Nobody can replay the steps of a merge for the main script, so the others wait for it.
std::optional<Holdup> Rounds::holdup_in_merge(const Round& round) const {
  const double bytes = working(round) * situation_.bytes(round.assign.encoding);
  Holdup holdup{.place = {round.assign.round}, .merge_bytes = bytes};
  for (const auto& [worker, share] : round.shares) {
    if (share.state != State::Working) continue;
    if (round.exchange.vectors.contains(worker) &&
        !members_.is_quiet(worker, static_cast<std::size_t>(bytes))) {
      holdup.ready[worker] = 0;
    } else {
      holdup.awaited.insert(worker);
    }
  }
  return holdup.awaited.contains(members_.main()) ? std::nullopt : std::optional(holdup);
}

// Between two steps the main script may validate and save, and then end the training. In an epoch's
// first step it tells the others the order of the data.
bool Rounds::is_main_stalled(const Round& round) const {
  const protocol::Assign& assign = round.assign;
  return assign.mode == protocol::Mode::Exact && assign.step > epoch_start_ &&
         (round.shares.at(members_.main()).has_begun || members_.is_quiet(members_.main(), 0));
}

std::optional<Holdup> Rounds::outrun() const {
  if (open_.size() < 2 || open_.front().assign.mode != protocol::Mode::Coded) return std::nullopt;
  if (open_.size() < kMaxOpenRounds && open_.back().trained.empty()) return std::nullopt;
  Holdup holdup;
  for (const auto& [worker, share] : open_.front().shares) {
    if (share.state == State::Working && worker != members_.main()) holdup.awaited.insert(worker);
    if (share.state == State::Finished) holdup.ready[worker] = 0;
  }
  return holdup.awaited.empty() ? std::nullopt : std::optional(holdup);
}

void Rounds::excuse(WorkerId worker) {
  if (!open_.empty() && merges(open_.front().assign.mode)) return drop(worker);
  for (Round& round : open_) {
    const auto share = round.shares.find(worker);
    if (share == round.shares.end() || share->second.state != State::Working) continue;
    share->second.state = State::Late;
    if (round.exchange.reducer) round.exchange.reducer->drop(worker);
  }
  dropouts_.push_back(worker);
}

// A worker that has skipped the step has ended it for good.
bool Rounds::can_abort(const Round& round) const {
  return std::ranges::none_of(round.exchange.vectors,
                              [](const auto& each) { return each.second.offer.is_pinned; }) &&
         std::ranges::none_of(
             round.shares, [](const auto& each) { return each.second.state == State::Finished; });
}

// The workers stay in the plan, and the barrier assigns the step again.
void Rounds::abort(Round& first) {
  ++stats_.split->repeated_steps;
  aborted_ = first.assign.round;
  tell_all(first, protocol::Abandon{aborted_});
  for (Round& round : open_) {
    if (round.assign.round < aborted_) continue;
    round.exchange = {};
    for (auto& [worker, share] : round.shares) {
      share.state = State::Dropped;
      averager_.forget(worker);
    }
  }
}

}  // namespace paceline::core::lockstep
