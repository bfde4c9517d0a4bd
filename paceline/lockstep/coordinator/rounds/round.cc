#include "paceline/lockstep/coordinator/rounds/round.h"

#include <algorithm>

namespace paceline::lockstep {

std::uint32_t Round::count(State state) const {
  return static_cast<std::uint32_t>(std::ranges::count_if(
      shares, [&](const auto& entry) { return entry.second.state == state; }));
}

bool Round::is_working(WorkerId worker) const {
  return shares.contains(worker) && shares.at(worker).state == State::Working;
}

void Round::retire(WorkerId worker, State state) {
  State& own = shares.at(worker).state;
  if (own == State::Working || own == State::Late) own = state;
}

void Round::tell_all(core::Outbox& out, const protocol::Message& message) const {
  for (const auto& [worker, share] : shares) {
    if (share.state == State::Working || share.state == State::Late)
      out.send(worker_node(worker), message);
  }
}

Round* OpenRounds::find(WorkerId worker, const protocol::ExchangeId& exchange) {
  for (Round& round : all) {
    if (round.assign.round != exchange.round) continue;
    if (exchange.index >= round.committed && round.is_working(worker)) return &round;
  }
  return nullptr;
}

void OpenRounds::drop(WorkerId worker, std::uint64_t from_round) {
  for (Round& round : all) {
    if (round.assign.round >= from_round && round.shares.contains(worker))
      round.retire(worker, Round::State::Dropped);
  }
  if (run.roster.find(worker)) run.out.send(worker_node(worker), protocol::Abandon{from_round});
  dropped.push_back(worker);
}

// The workers stay in the plan, so the barrier waits for their reports.
void OpenRounds::cancel() {
  if (all.empty()) return;
  for (const auto& [worker, share] : all.back().shares) {
    if (run.roster.find(worker)) run.out.send(worker_node(worker), protocol::Abandon{0});
  }
  all.clear();
}

}  // namespace paceline::lockstep
