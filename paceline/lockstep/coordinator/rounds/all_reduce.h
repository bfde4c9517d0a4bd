#pragma once

#include <functional>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "paceline/lockstep/coordinator/rounds/aggregators.h"
#include "paceline/lockstep/coordinator/rounds/groups.h"
#include "paceline/lockstep/coordinator/rounds/round.h"
#include "paceline/lockstep/exchange/aggregator.h"
#include "paceline/lockstep/planner/spread.h"

namespace paceline::lockstep {

// Carries out the exchanges of the open rounds. Only this class knows their route: through the
// coordinator, spread over aggregators, or in a collective of the scripts. Rounds decides whether a
// result counts.
//
// Invariants: (1) a result is that of the last attempt, and each working worker has all its means
// before a later message; (2) no result has a vector that the guard has not seen.
class AllReduce {
 public:
  AllReduce(const RunState& run, const Job& job, OpenRounds& open)
      : run_(run), job_(job), open_(open) {}

  // Returns the run's machines, with only the aggregators that a new round may use.
  std::vector<core::Machine> machines() const;
  Backends backends() const { return groups_.backends(); }
  // Returns the seconds to form the group again that an abort of the round would end, or 0.
  double regroup_seconds(const Round& round) const;
  // With `needs_means`, the coordinator must be able to see the means.
  void route(Round& round, std::span<const Candidate> workers, bool needs_means);

  // Returns false if the message does not fit, so its sender is broken.
  bool take(WorkerId worker, const protocol::Bucket& bucket, const Payload& payload);
  bool take(WorkerId worker, const protocol::Mean& mean, const Payload& payload);
  bool take(WorkerId worker, const protocol::Offer& offer, const Payload& = {});
  void take(WorkerId worker, const protocol::Gathered& gathered);
  void take(WorkerId worker, const protocol::Unreachable& unreachable);
  void take(WorkerId worker, const protocol::GroupStore& store) { groups_.take(worker, store); }
  void take(WorkerId worker, const protocol::GroupFormed& formed) { groups_.take(worker, formed); }
  void take(WorkerId worker, const protocol::GroupFailed& failed) { groups_.take(worker, failed); }
  void take(WorkerId worker, const protocol::GroupBusy& busy) { groups_.take(worker, busy); }
  void begins_round(WorkerId worker, std::uint64_t round) { groups_.begins_round(worker, round); }
  void tick();  // Gives up aggregators and groups that are gone or stuck.
  void forget(WorkerId worker);
  void abort(const Round& round);

  // Returns the vectors that the guard should compare now. accept() takes them back.
  std::vector<core::GradientGuard::Push> unchecked(const Round& round) const;
  void accept(Round& round, std::span<const core::GradientGuard::Push> checked);
  bool is_under_way(const Round& round) const;  // A working worker has sent its vector.
  // Returns the sum of the weights in the mean, or null until the exchange is over.
  std::optional<double> advance(Round& round);
  void repeat(Round& round, const std::string& why);  // The next attempt trusts no aggregator.

 private:
  bool waits_for_group(double own_seconds) const;
  std::optional<Spread> slices_for(std::span<const Candidate> workers) const;
  void reroute(Round& round);
  void take_slices_from(const std::function<bool(NodeId)>& is_lost);

  const RunState& run_;
  const Job& job_;
  OpenRounds& open_;
  Layout layout_{job_.script.tensors};
  Averager averager_{run_.out, run_.pool, run_.processor};
  Aggregators aggregators_{run_.out};
  Groups groups_{run_};
};

}  // namespace paceline::lockstep
