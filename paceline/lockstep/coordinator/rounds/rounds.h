#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <utility>
#include <vector>

#include "paceline/lockstep/coordinator/membership/membership.h"
#include "paceline/lockstep/coordinator/rounds/round_rules.h"

namespace paceline::lockstep {

// Assigns rounds, commits or aborts their exchanges, and closes them when all workers have
// reported. A worker may die when only some of its buckets are averaged. If the others applied
// means as they came, their replicas would differ. So a worker applies nothing before the Commit,
// which this class sends only when the whole mean exists and the guard has seen each vector.
//
// Invariants: (1) all open rounds have one mode; (2) a Commit lists each position of its round that
// the mean lacks.
class Rounds {
 public:
  Rounds(RunState& run, const Job& job, Replication& replication, Membership& members)
      : run_(run), members_(members), parts_{run, job, replication} {}

  bool is_empty() const { return open_.all.empty(); }
  std::uint64_t next_step() const { return parts_.assigner.next_step(); }
  bool has_room() const;  // The workers may get another round now.
  // Returns who waits for whom, if the run could go on without the awaited workers.
  std::optional<Wait> wait() const;
  RoundRules& rules() { return *rules_; }
  AllReduce& all_reduce() { return parts_.all_reduce; }

  // Goes on from this replica, which all workers of the plan have. No round may be open.
  void begin_at(const protocol::Position& position);
  // Assigns steps before `until`. The exchange may use aggregators on the hosts of `workers`.
  void assign(std::uint64_t until, std::span<const Candidate> workers,
              std::optional<AuditStep> audit = {});
  // Lets the open rounds end, and allows no new one until the next barrier.
  void drain() { is_draining_ = true; }
  void flush();  // The rounds end after their present step.
  void worker_leaves();
  void main_ends();
  void lose_work();  // A worker's present round will never reach the others.
  void count_backlog(const protocol::Position& position);
  void cancel() { open_.cancel(); }
  void drop(WorkerId worker);  // Removes the worker from all open rounds.

  void take(WorkerId worker, const protocol::Begun& begun);
  void take(WorkerId worker, const protocol::Report& report);
  // Ends the exchanges that are complete, and returns the rounds that all workers have reported.
  std::vector<ClosedRound> advance();
  // Returns the workers that have missed a round since the last call, and must leave the plan.
  std::vector<WorkerId> take_dropped() { return std::exchange(open_.dropped, {}); }

 private:
  void send(Round& round);
  void finish(WorkerId worker, Round& round, const protocol::Report& report);
  void advance_exchange(Round& round);
  void check_norms(Round& round);
  bool admits_merge(Round& round);
  void drop_skipper(WorkerId worker, Round& round);
  void quarantine_suspect(WorkerId worker, const Round& round);
  void commit(Round& round, double weight);
  void abort(Round& first);
  ClosedRound close(Round& round);
  // Resolves the guard's outlier once other workers have trained its samples.
  void review(const Round& closed);

  RunState& run_;
  Membership& members_;
  RoundParts parts_;
  MergeGuard merge_guard_{run_.out};
  OpenRounds& open_ = parts_.open;
  std::unique_ptr<RoundRules> rules_ = std::make_unique<RoundRules>(parts_);
  RoundRules::Traits traits_;
  bool is_draining_ = false;
  Time closed_at_{};               // End of the newest closed round.
  std::uint64_t aborted_ = 0;      // The newest round that was aborted.
  std::uint64_t outlier_end_ = 0;  // End of the positions of the guard's outlier.
};

}  // namespace paceline::lockstep
