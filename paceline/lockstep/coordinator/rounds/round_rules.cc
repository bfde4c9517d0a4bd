#include "paceline/lockstep/coordinator/rounds/round_rules.h"

#include <algorithm>
#include <set>
#include <utility>

namespace paceline::lockstep {

// Two rounds may be open, so that a worker can begin the next one without waiting for an Assign.
bool RoundRules::has_room() const {
  return std::ranges::count(open_.all, 0U, &Round::committed) < 2;
}

std::uint64_t RoundRules::finished(WorkerId, Round& round, const protocol::Report&) {
  return round.assign.steps;
}

// Nobody can replay these steps, because no mean has passed the coordinator.
void RoundRules::close(Round& round, ClosedRound&) {
  if (!round.trained.empty()) parts_.replication.journal.move_to({});
}

void RoundRules::mark_late(WorkerId straggler) {
  if (open_.all.empty()) return open_.dropped.push_back(straggler);
  parts_.all_reduce.forget(straggler);
  open_.drop(straggler, 0);
}

namespace {

// The workers average their gradients in each step.
//
// Invariants: (1) no step counts unless the main script has run it; (2) a step that loses another
// worker is aborted, unless a worker forbids that or the main loop may count its iterations.
class GradientRules final : public RoundRules {
 public:
  using RoundRules::RoundRules;
  Traits traits() const override { return {.is_one_step = true}; }

  // The next step is assigned as soon as the present one has committed its first exchange.
  bool has_room() const override { return open_.all.back().committed > 0; }

  void prepare(Round& round) override {
    Replication& replication = parts_.replication;
    // A step goes on without a late auditor, which then replays it.
    if (round.audit || replication.replay.needs_means())
      round.forwarder = replication.transfers.nearest();
  }

  bool must_abort(Round& round) override {
    for (const auto& [worker, share] : round.shares) {
      if (share.state == Round::State::Late) open_.drop(worker, round.assign.round);
    }
    const auto main = round.shares.find(run_.roster.main());
    if (main != round.shares.end() && main->second.state == Round::State::Dropped &&
        !main->second.is_outlier)
      return round.count(Round::State::Finished) == 0 && !counts_without(main->second);
    const auto is_missed = [&](const auto& entry) {
      const auto& [worker, share] = entry;
      return share.state == Round::State::Dropped && is_needed(round, worker);
    };
    return !parts_.job.script.auditing.may_count && can_abort(round) &&
           std::ranges::any_of(round.shares, is_missed);
  }

  void committed(Round& round, const Round::Exchange& exchange,
                 const protocol::Commit& commit) override {
    Replication& replication = parts_.replication;
    replication.merge_log.clear();
    const bool has_means = exchange.means.size() == round.layout.buckets();
    if (!has_means || round.recorded.size() == replication.journal.capacity())
      round.forwarder.reset();
    if (round.forwarder) round.recorded.push_back({exchange.means, commit});
  }

  std::uint64_t finished(WorkerId worker, Round& round, const protocol::Report& report) override {
    const auto waited = std::min<std::uint64_t>(report.exchange_nanoseconds, 1ULL << 44U);
    run_.metrics.count_wait(worker, Duration(waited));
    return round.assign.steps;
  }

  void close(Round& round, ClosedRound& closed) override {
    std::map<WorkerId, DriftCheck::Evidence> evidence;
    for (const auto& [worker, positions] : closed.parts) {
      if (round.committed > 0) evidence[worker] = round.shares[worker].evidence;
    }
    closed.comparison = parts_.drift.compare(evidence);
    if (round.trained.empty()) return;
    if (round.audit && !parts_.replication.replay.needs_means()) round.forwarder.reset();
    if (!round.forwarder) return parts_.replication.journal.move_to({});
    parts_.replication.journal.append({round.assign, std::move(round.recorded)});
  }

  // A host may freeze after its Offer. Its aggregator then holds up everybody, and only its silence
  // shows who is late.
  std::optional<Wait> wait_in(const Round& round) const override {
    if (!can_abort(round)) return std::nullopt;
    Wait wait{.place = {round.assign.round, round.committed}};
    if (round.audit) wait.audit_seconds = round.audit->seconds;
    for (const auto& [worker, share] : round.shares) {
      if (share.state != Round::State::Working) continue;
      for (const protocol::Part& part : share.parts)
        wait.loads[worker] += static_cast<double>(part.range.count);
      const auto vector = round.exchange.vectors.find(worker);
      if (vector == round.exchange.vectors.end() ||
          run_.liveness.is_quiet(worker, round.layout.size() * sizeof(float))) {
        wait.awaited.insert(worker);
      } else {
        wait.ready[worker] = to_seconds(vector->second.worked);
      }
    }
    wait.is_in_step =
        std::ranges::any_of(wait.awaited, [&](WorkerId id) { return is_needed(round, id); });
    wait.regroup_seconds = parts_.all_reduce.regroup_seconds(round);
    return wait;
  }

  // The straggler keeps the rounds that can do without it.
  void mark_late(WorkerId straggler) override {
    for (Round& round : open_.all) {
      if (round.is_working(straggler)) round.retire(straggler, Round::State::Late);
    }
    open_.dropped.push_back(straggler);
  }

 private:
  // If the main worker is dead, a repeat would spoil the count of each successor. If only its link
  // is broken, its loop counts the step that it has begun.
  bool counts_without(const Round::Share& main) const {
    return parts_.job.script.auditing.may_count && main.has_begun &&
           run_.roster.find(run_.roster.main()) == nullptr;
  }

  bool is_needed(const Round& round, WorkerId worker) const {
    return !round.audit || round.audit->shares.contains(worker) || worker == run_.roster.main();
  }

  // A step can be repeated only if all workers can undo it. A worker cannot if it has forbidden the
  // abort of the step, or has already finished it by skipping its update.
  static bool can_abort(const Round& round) {
    for (const auto& [worker, vector] : round.exchange.vectors) {
      if (vector.offer.forbids_abort && round.is_working(worker)) return false;
    }
    return round.count(Round::State::Finished) == 0;
  }
};

// Each worker makes the round's steps on its part, and a merge follows.
//
// Invariant: no committed merge fails the MergeGuard.
class MergeRules final : public RoundRules {
 public:
  using RoundRules::RoundRules;
  Traits traits() const override { return {.has_unsent_steps = true}; }

  void prepare(Round& round) override {
    run_.metrics.set_local_steps(parts_.job.plan.steps);
    round.measures_mean = true;
    const WorkerId nearest = parts_.replication.transfers.nearest();
    // A remote forwarder would send the means over its link again.
    if (!is_spread(round.assign.route) || !run_.roster.is_remote(nearest))
      round.forwarder = nearest;
  }

  void committed(Round& round, const Round::Exchange& exchange, const protocol::Commit&) override {
    MergeLog& log = parts_.replication.merge_log;
    for (const auto& [worker, vector] : exchange.vectors) {
      log.set_base(worker, common_id(round.assign.round, 1));
      const std::uint64_t end = round.assign.step + vector.offer.steps;
      std::erase_if(round.shares[worker].parts,
                    [&](const protocol::Part& part) { return part.step >= end; });
    }
    log.append(exchange.vectors.begin()->second.offer.base, round.assign, round.layout,
               exchange.means);
  }

  std::uint64_t finished(WorkerId worker, Round& round, const protocol::Report&) override {
    std::set<std::uint64_t> steps;
    for (const protocol::Part& part : round.shares[worker].parts) steps.insert(part.step);
    return steps.size();
  }

  std::optional<Wait> wait_in(const Round& round) const override {
    const double bytes =
        round.count(Round::State::Working) * parts_.job.planner_input.bytes(round.assign.encoding);
    Wait wait{.place = {round.assign.round}, .merge_bytes = bytes};
    if (round.audit) wait.audit_seconds = round.audit->seconds;
    for (const auto& [worker, share] : round.shares) {
      if (share.state != Round::State::Working) continue;
      if (round.exchange.vectors.contains(worker) &&
          !run_.liveness.is_quiet(worker, static_cast<std::size_t>(bytes))) {
        wait.ready[worker] = 0;
      } else {
        wait.awaited.insert(worker);
      }
    }
    return wait;
  }
};

}  // namespace

std::unique_ptr<RoundRules> make_rules(protocol::Mode mode, RoundParts& parts) {
  switch (mode) {
    case protocol::Mode::Synchronous:
      return std::make_unique<GradientRules>(parts);
    case protocol::Mode::Local:
      return std::make_unique<MergeRules>(parts);
    case protocol::Mode::Alone:
      break;
  }
  return std::make_unique<RoundRules>(parts);
}

}  // namespace paceline::lockstep
