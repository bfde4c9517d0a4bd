#pragma once

#include <optional>
#include <string>

#include "paceline/sync/ssp.h"

// SSP stops a fast worker at a fixed bound, even if the slowest worker has only just begun a long
// step. The fast worker then waits for that whole step. DSSP takes a range of bounds. It predicts
// the next pushes of both workers, and stops the fast one where the wait is shortest.
namespace paceline::sync {

// Holds the time of a worker's last push and the predicted duration of its next steps.
struct Pace {
  Time last{};
  Duration interval{};
};

// Implements the paper's Algorithm 2. Returns the number of extra steps, at most `max_extra`, that
// stops the fast worker as close as possible to one of the slow worker's next max_extra + 1 pushes.
// The current time is fast.last. Requires most <= kMaxAhead. Cost: O(most).
Step dssp_extra_steps(const Pace& fast, const Pace& slow, Step max_extra);

// Dynamic Stale Synchronous Parallel works like SSP(low), but it may grant the fastest worker extra
// steps above `low`. It chooses their number so that the worker stops about when the slowest worker
// pushes.
//
// Source: Zhao, An, Liu, Chen, "Dynamic Stale Synchronous Parallel Distributed Training for Deep
// Learning", ICDCS 2019, Algorithms 1 and 2.
//
// In the printed algorithm (`dssp_literal`), a grant of r gives r + 1 steps, and a worker that has
// used them asks again. So nothing limits how far ahead it gets, which contradicts the premise of
// the paper's Theorem 2. This form exists only to reproduce the paper. Where the paper leaves a
// choice, the policy does this:
//   - it records the time of every push, and counts a worker's start as a push;
//   - among several slowest workers, it picks the one whose last push is oldest, then the lowest
//     id;
//   - among equally good numbers of extra steps, it picks the smallest;
//   - it expects an overdue push of the slowest worker now, not in the past.
//
// Invariants, for every worker in the run (gap = its clock minus the slowest clock):
//   (1) the worker is released if gap <= low, at its push or as soon as the gap shrinks to low;
//   (2) only a fastest worker gets extra steps. It gets none until the slowest worker has pushed
//       since joining, because there is no prediction before that;
//   (3) with low == high, the policy decides as SSP(low) does.
// Cost: as for SSP, plus O(n + high - low) each time it computes extra steps.
class LiteralDSSP final : public SSP {
 public:
  // Requires low <= high <= kMaxAhead.
  LiteralDSSP(Step low, Step high) : SSP(low), high_(high) {}
  std::string spec() const override;

 private:
  struct Worker {
    Time last{};                       // time of the last push, or of the start
    std::optional<Duration> interval;  // of the last push; none before the first
    Step extra = 0;                    // granted steps left
  };

  Decision joined(WorkerId worker, Time now) override;
  Decision pushed(const PushId& push, Time now) override;
  bool runs_ahead(WorkerId worker, std::string& why) override;
  std::string bound() const override;
  Step grant(WorkerId worker, std::string& why);

  Step high_;
  WorkerTable<Worker> workers_;
};

}  // namespace paceline::sync
