#include "paceline/parameter_server/coordinator/samples/part_planner.h"

#include <algorithm>
#include <bit>
#include <cmath>
#include <utility>

namespace paceline::parameter_server {
namespace {

// The main worker takes all that is left of a batch if it needs at most this number of the team's
// batch times. The helpers then still have batches to lead in.
constexpr double kMaxMainStep = 2.5;
// A helper may keep the main worker waiting for this fraction of the time that its part saves.
constexpr double kToleratedWait = 0.25;
// A helper that is too slow for every batch gets a part after this number of its steps, because
// its speed may have changed.
constexpr double kIdleSteps = 16;
// Largest fraction of the training time that the second trial of a new size may cost.
constexpr double kTrialShare = 0.1;

double last_of(const std::map<std::uint64_t, double>& times) {
  double last = 0;
  for (const auto& [batch, time] : times) last = std::max(last, time);
  return last;
}

// A helper that leads the main worker is idle for that lead at the end of the epoch. So this factor
// of the lead falls from 1 to 0 over the last batches.
double fade_of(std::uint64_t batches_left) {
  constexpr double kFadingBatches = 6;
  return std::min(static_cast<double>(batches_left) / kFadingBatches, 1.0);
}

// Returns the fraction of the main worker's share that the helpers take in addition to their own.
// `early` counts the steps by which a part would be ready before the main worker needs it. A helper
// aims to be half a step early, and its size corrects a third of the difference.
double growth_for(double early, double fade) {
  return std::clamp((early / fade - 0.5) / 3, -0.2, 1.0);
}

}  // namespace

std::optional<protocol::Range> PartPlanner::next(WorkerId worker) const {
  if (!parts_.ledger.has_free()) return std::nullopt;
  const Team now = team();
  if (worker == parts_.main.worker()) return next_for_main(now);
  if (!now.paces.contains(worker) || parts_.main.is_awaited()) return std::nullopt;
  const std::optional<protocol::Range> hole = next_hole(worker, now);
  return hole ? hole : next_ahead(worker, now);
}

void PartPlanner::leased(WorkerId worker, protocol::Range part) {
  Helper& helper = helpers_[worker];
  helper.next_batch = std::max(helper.next_batch, part.begin / positions()) + 1;
  helper.epoch_end = parts_.ledger.samples();
  ++helper.parts;
  helper.sizes.insert(part.count);
  if (std::exchange(helper.size, part.count) != part.count) {
    helper.repeats = 0;
    helper.first_batch = part.begin / positions();
  }
  ++helper.repeats;
}

// ---- the main worker ----

std::optional<protocol::Range> PartPlanner::next_for_main(const Team& team) const {
  const WorkerId main = parts_.main.worker();
  const std::uint64_t batch = first_unleased_batch();
  const bool is_next_step = parts_.leases[main].samples.size() == 0;
  if (team.helpers.empty() && is_next_step) {
    for (const Batch& hole : holes(batch)) {
      if (parts_.main.may_repeat(hole)) return protocol::Range{hole.begin, hole.count};
    }
  }
  if (batch >= end_batch()) return std::nullopt;

  const protocol::Range rest{batch * positions(), head_of(batch)};
  const auto will_help = [&](WorkerId helper) { return will_reach(helper, batch); };
  if (std::ranges::none_of(team.helpers, will_help)) return rest;
  // Helpers that have yet to reach the batch go on to later ones, if the epoch has enough of them.
  const double steps = seconds_for(main, rest.count, team) / team.batch_seconds;
  const bool has_later_work = 2 * steps < static_cast<double>(end_batch() - batch);
  if (is_next_step && steps <= kMaxMainStep && has_later_work) return rest;
  const std::uint64_t own = rounded(team.paces.at(main).share_within(team.batch_seconds), team);
  return own + team.grain > rest.count ? rest : protocol::Range{rest.begin, own};
}

// The main script gets the weights of an epoch's end with its first part of the next epoch. So it
// never waits there. It may then be ahead of the helpers, so their earlier batches count too.
bool PartPlanner::is_main_early() const {
  if (parts_.ledger.is_at_stop(parts_.roster.epochs())) return false;
  const auto is_due = [&, batch = main_batch()](const Batch& part) {
    return part.begin / positions() <= batch;
  };
  return std::ranges::any_of(helpers(), [&](WorkerId helper) {
    return std::ranges::any_of(parts_.leases[helper].samples.batches(), is_due);
  });
}

std::uint64_t PartPlanner::outdated_main_samples() const {
  const LeasedSamples& lease = parts_.leases[parts_.main.worker()].samples;
  if (lease.size() == 0) return 0;
  const Batch& next = lease.batches().front();
  // A successor may have read ahead two parts of a batch while it was a helper. It keeps its later
  // parts, because its predecessor may hold the rest of their batches.
  if (next.begin / positions() < parts_.main.next_batch() && !parts_.main.may_repeat(next))
    return next.count;
  // It may have read ahead only its share of a batch whose helpers are gone.
  const std::uint64_t end = next.begin + next.count;
  const bool has_rest = end % positions() > 0 && !parts_.ledger.free_between(end, end + 1).empty();
  return has_rest && helpers().empty() ? lease.size() : 0;
}

std::vector<Batch> PartPlanner::stranded() const {
  if (!helpers().empty() || !parts_.roster.is_ready(parts_.main.worker())) return {};
  std::vector<Batch> found = holes(main_batch());
  std::erase_if(found, [&](const Batch& hole) { return parts_.main.may_repeat(hole); });
  return found;
}

// ---- the helpers ----

std::optional<protocol::Range> PartPlanner::next_hole(WorkerId helper, const Team& team) const {
  const std::uint64_t own = affordable(helper, rounded(team.shares.at(helper), team), team);
  for (const Batch& hole : holes(first_unleased_batch())) {
    const std::uint64_t batch = hole.begin / positions();
    const auto will_help = [&](WorkerId other) { return will_reach(other, batch); };
    if (hole.failed == helper && team.helpers.size() > 1) continue;
    if (batch < state_of(helper).next_batch && std::ranges::any_of(team.helpers, will_help))
      continue;
    const bool takes_all = hole.count < own + std::max(team.grain, own / 2);
    const std::uint64_t count = takes_all ? hole.count : own;
    return protocol::Range{hole.begin + hole.count - count, count};
  }
  return std::nullopt;
}

std::optional<protocol::Range> PartPlanner::next_ahead(WorkerId helper, const Team& team) const {
  const WorkerId main = parts_.main.worker();
  const Helper& state = state_of(helper);
  const std::uint64_t queued =
      parts_.roster.reads_ahead(helper) + parts_.leases[helper].passes_ahead;
  const std::uint64_t limit = std::min(end_batch(), main_batch() + kMaxLead + queued + 1);
  const double share = share_for(helper, team);
  const double step = seconds_for(helper, rounded(share, team), team);
  const double done =
      std::max(last_of(finish_times(helper, team, {})), delay_of(helper, team)) + step;
  // Each script needs a part of each epoch, because it learns only then that the last one is over.
  const bool is_first = state.epoch_end != parts_.ledger.samples();
  const std::uint64_t first = std::min(state.next_batch, is_first ? limit - 1 : limit);

  std::map<std::uint64_t, double> helped;  // Time at which the helpers are done with each batch.
  for (const WorkerId other : team.helpers) {
    for (const auto& [batch, time] : finish_times(other, team, {}))
      helped[batch] = std::max(helped[batch], time);
  }
  double main_is_free = last_of(finish_times(main, team, helped));
  std::optional<protocol::Range> late;
  for (std::uint64_t batch = first_unleased_batch(); batch < limit; ++batch) {
    const std::uint64_t head = head_of(batch);
    const double main_begins = std::max(main_is_free, helped[batch]);
    const double alone = head > 0 ? seconds_for(main, head, team) : 0;
    const bool gets_help = std::ranges::any_of(team.helpers, [&](WorkerId other) {
      return other != helper && helpers_.contains(other) && will_reach(other, batch) &&
             delay_of(other, team) <= main_begins;
    });
    main_is_free = main_begins + (gets_help ? std::min(alone, team.batch_seconds) : alone);
    if (batch < first || head < 2 * team.grain || parts_.roster.is_absent(helper, batch)) continue;

    // A lost packet can double an exchange, so a distant helper keeps that time in reserve.
    const double fade = fade_of(end_batch() - batch);
    const double slack = main_begins - done - fade * team.paces.at(helper).hidden_exchange;
    const double growth = growth_for(slack / team.batch_seconds, fade);
    const std::uint64_t wanted =
        affordable(helper, rounded(share * (1 + team.shares.at(main) * growth), team), team);
    const std::uint64_t count = std::min(wanted, head - team.grain);
    if (2 * count < wanted && batch + 1 < limit) continue;
    late = {batch * positions() + head - count, count};
    const double saved = std::max(alone - team.batch_seconds, 0.0);
    if (-slack <= saved * (batch + 1 == end_batch() ? 1 : kToleratedWait)) return late;
  }
  const auto idle_batches = static_cast<double>(main_batch() - std::min(main_batch(), first));
  return is_first || idle_batches * team.batch_seconds > kIdleSteps * step ? late : std::nullopt;
}

// Two sizes of a part show the fixed cost of a pass (StepCosts). A helper with most of the batch
// has had two sizes already, and a slow main worker could not take the other half.
double PartPlanner::share_for(WorkerId helper, const Team& team) const {
  const std::uint64_t number = state_of(helper).parts + 1;
  const double share = team.shares.at(helper);
  const bool can_halve = share <= 2 * team.shares.at(parts_.main.worker());
  return can_halve && (number == 4 || number == 32) ? share / 2 : share;
}

// Returns `wanted` if a new size costs the script nothing. Otherwise the helper keeps its size, or
// changes to its steady share. Each change also gives the main worker a new size.
std::uint64_t PartPlanner::affordable(WorkerId helper, std::uint64_t wanted,
                                      const Team& team) const {
  const ResizeCost cost = parts_.costs.resize_cost();
  if (cost.measurements() > 0 && cost.seconds() == 0) return wanted;
  const Helper& state = state_of(helper);
  const std::uint64_t steady = rounded(team.shares.at(helper), team);
  if (state.parts == 0) return steady;
  if (!parts_.costs.is_measured(helper)) return state.size;
  if (parts_.costs.is_measured(parts_.main.worker()) && pays_to_resize(state, steady, team))
    return steady;
  // One helper at a time tries another size, until the cost has two measurements.
  const double kept = team.batch_seconds * static_cast<double>(state.repeats);
  const bool is_trial_due = cost.measurements() <= 1 && cost.seconds() <= kTrialShare * kept;
  const auto is_trying = [&](WorkerId other) { return is_size_untimed(state_of(other)); };
  return is_trial_due && std::ranges::none_of(team.helpers, is_trying) ? wanted : state.size;
}

// A change pays when the present size has lost as much time as the new one would cost. A single
// measurement is not enough to wait for that, because later sizes may be free.
bool PartPlanner::pays_to_resize(const Helper& state, std::uint64_t size, const Team& team) const {
  const ResizeCost cost = parts_.costs.resize_cost();
  const auto [smaller, larger] = std::minmax(size, state.size);
  if (smaller == larger) return false;
  if (state.sizes.contains(size)) return cost.measurements() > 0;
  const bool is_far = 2 * larger >= 3 * smaller;
  if (cost.measurements() <= 1) return is_far || !is_size_untimed(state);
  const double error = static_cast<double>(larger - smaller) / static_cast<double>(positions());
  return error * team.batch_seconds * static_cast<double>(state.repeats) >= cost.seconds();
}

// Says whether the helper has changed its size, and the main worker may not have timed its own new
// size yet. The helper's first part of that size is often late, so the second one counts.
bool PartPlanner::is_size_untimed(const Helper& state) const {
  return state.sizes.size() > 1 && main_batch() <= state.first_batch + 2;
}

// ---- the workers ----

// A worker without a measurement counts as an average one.
PartPlanner::Team PartPlanner::team() const {
  Team team{.helpers = helpers()};
  std::vector<WorkerId> workers = team.helpers;
  workers.push_back(parts_.main.worker());
  team.paces = parts_.costs.paces_of(workers);
  team.shares = shares_of(team.paces);
  double batches_per_second = 0;
  for (const auto& [id, share] : team.shares)
    batches_per_second += share / team.paces.at(id).seconds(share);
  team.batch_seconds = 1 / batches_per_second;
  // Few sizes give a script few shapes to compile. Some scripts fail on an odd number of samples.
  const std::uint64_t usual = positions() / workers.size();
  team.grain = std::max({parts_.roster.split().min_part, std::bit_floor(usual / 8),
                         std::uint64_t{usual >= 4 ? 2U : 1U}});
  return team;
}

std::vector<WorkerId> PartPlanner::helpers() const {
  std::vector<WorkerId> found = parts_.roster.ready_workers();
  std::erase_if(found, [&](WorkerId id) {
    return id == parts_.main.worker() || parts_.slots[id] == SlotState::Cancelled;
  });
  return found;
}

const PartPlanner::Helper& PartPlanner::state_of(WorkerId helper) const {
  static const Helper kNew;
  const auto found = helpers_.find(helper);
  return found == helpers_.end() ? kNew : found->second;
}

// A helper that is drained in the middle of an epoch has found no batch for itself.
bool PartPlanner::will_reach(WorkerId helper, std::uint64_t batch) const {
  const Helper& state = state_of(helper);
  const bool is_idle =
      parts_.slots[helper] == SlotState::Drained && state.epoch_end == parts_.ledger.samples();
  return state.next_batch <= batch && !is_idle && !parts_.roster.is_absent(helper, batch);
}

std::uint64_t PartPlanner::rounded(double share, const Team& team) const {
  const double grains = share * static_cast<double>(positions()) / static_cast<double>(team.grain);
  return team.grain * static_cast<std::uint64_t>(std::max(std::round(grains), 1.0));
}

double PartPlanner::seconds_for(WorkerId worker, std::uint64_t count, const Team& team) const {
  return team.paces.at(worker).seconds(static_cast<double>(count) /
                                       static_cast<double>(positions()));
}

// Returns the seconds by which the pushes of a worker that computes ahead lag behind its passes.
double PartPlanner::delay_of(WorkerId worker, const Team& team) const {
  const Pace& pace = team.paces.at(worker);
  return pace.delay + (parts_.leases[worker].begun ? 0 : pace.hidden_exchange);
}

// Returns the seconds until the worker has pushed its part of each batch. A part that it has not
// begun waits for the time in `earliest`.
std::map<std::uint64_t, double> PartPlanner::finish_times(
    WorkerId worker, const Team& team, const std::map<std::uint64_t, double>& earliest) const {
  std::map<std::uint64_t, double> times;
  const WorkerLease& lease = parts_.leases[worker];
  const bool computes = parts_.slots[worker] == SlotState::Computing;
  double spent = computes ? parts_.costs.seconds_since(lease.push(worker), parts_.out.now()) : 0;
  double time = delay_of(worker, team);
  if (time > 0) time -= std::exchange(spent, 0);  // Its step may have several parts.
  for (const Batch& part : lease.samples.batches()) {
    const std::uint64_t batch = part.begin / positions();
    const bool has_begun = computes && times.empty();
    if (!has_begun && earliest.contains(batch)) time = std::max(time, earliest.at(batch));
    time += std::max(seconds_for(worker, part.count, team) - std::exchange(spent, 0), 0.0);
    times[batch] = std::max(time, 0.0);
  }
  return times;
}

// ---- the batches ----

// Returns the batch that the main worker computes, or will compute next.
std::uint64_t PartPlanner::main_batch() const {
  const std::span<const Batch> queue = parts_.leases[parts_.main.worker()].samples.batches();
  return queue.empty() ? first_unleased_batch() : queue.front().begin / positions();
}

// Returns the first batch of which the main worker still needs a part, or the end of the epoch.
std::uint64_t PartPlanner::first_unleased_batch() const {
  std::uint64_t first = std::min(parts_.main.next_batch(), end_batch());
  for (const Batch& part : parts_.leases[parts_.main.worker()].samples.batches())
    first = std::max(first, (part.begin + part.count - 1) / positions() + 1);
  for (const Batch& free :
       parts_.ledger.free_between(first * positions(), parts_.ledger.samples())) {
    const std::uint64_t batch = (free.begin + positions() - 1) / positions();
    if (batch * positions() < free.begin + free.count) return batch;
  }
  return end_batch();
}

// Returns the number of free positions with which the batch begins.
std::uint64_t PartPlanner::head_of(std::uint64_t batch) const {
  const std::uint64_t begin = batch * positions();
  const std::vector<Batch> free = parts_.ledger.free_between(begin, begin + positions());
  return !free.empty() && free.front().begin == begin ? free.front().count : 0;
}

// Each range ends with its batch. After a rollback it may have been longer, and its rest comes up
// when its beginning is gone.
std::vector<Batch> PartPlanner::holes(std::uint64_t before_batch) const {
  std::vector<Batch> found = parts_.ledger.free_between(0, before_batch * positions());
  for (Batch& hole : found)
    hole.count = std::min(hole.count, positions() - hole.begin % positions());
  return found;
}

}  // namespace paceline::parameter_server
