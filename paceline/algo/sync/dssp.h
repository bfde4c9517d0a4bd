#pragma once

#include <optional>
#include <string>

#include "paceline/algo/sync/ssp.h"

namespace paceline::sync {

// When a worker pushed last, and how long it is predicted to need for each next step.
struct Pace {
  Time last{};
  Duration interval{};
};

// The paper's Algorithm 2: how many extra steps, at most `most`, should the fast worker make, so
// that it stops as close as possible to one of the slow one's next most + 1 pushes? Now is
// fast.last. Cost: O(most). most: at most kMaxAhead.
Step dssp_extra_steps(const Pace& fast, const Pace& slow, Step most);

// Dynamic Stale Synchronous Parallel: SSP(low), but the fastest worker may be granted extra steps
// above `low`: as many as let it stop about when the slowest worker pushes.
//
// Source: Zhao, An, Liu, Chen, "Dynamic Stale Synchronous Parallel Distributed Training for Deep
// Learning", ICDCS 2019, Algorithms 1 and 2.
//
// As printed (`dssp_literal`), a grant of r gives r + 1 steps, and a worker that has used them up
// asks again. So nothing limits how far ahead it gets, against the premise of the paper's
// Theorem 2. This form is only there to reproduce the paper. Where the paper leaves something open:
//   - push times are noted at every push; a worker's start counts as one;
//   - of several slowest workers, the one whose last push is oldest counts, then the lowest id;
//   - of several equally good numbers of extra steps the smallest is taken;
//   - a slowest worker that is overdue is expected now, not in the past.
//
// Deviation of Bounded: no worker starts above `high`, a grant of r gives r steps, and intervals
// are measured from the release, so that a worker that had to wait does not look slow.
//
// Invariants of Bounded, for every worker that is in (gap: its clock less the slowest one):
//   (1) gap <= high + 1; no worker with gap > high is released;
//   (2) it is released if gap <= low, at its push or as soon as the gap has shrunk to that;
//   (3) only a fastest worker is granted extra steps, and none while the slowest worker has not
//       pushed since it joined: nothing predicts it;
//   (4) with low == high it decides as SSP(low) does.
// Cost: as SSP; and O(n + high - low) where extra steps are worked out.
class DSSP final : public SSP {
 public:
  enum class Form { Bounded, AsPrinted };
  // low <= high <= kMaxAhead.
  DSSP(Step low, Step high, Form form = Form::Bounded) : SSP(low), high_(high), form_(form) {}
  std::string spec() const override;

 private:
  struct Worker {
    Time released{};
    Time last{};                       // push, or start
    std::optional<Duration> interval;  // of the last push; none before the first
    Step extra = 0;                    // granted steps left
  };

  Decision joined(WorkerId worker, Time now) override;
  Decision pushed(const PushId& push, Time now) override;
  bool runs_ahead(WorkerId worker, Time now, std::string& why) override;
  void let_go(WorkerId worker, Time now) override;
  std::string bound() const override;
  Step grant(WorkerId worker, std::string& why);

  Step high_;
  Form form_;
  WorkerTable<Worker> workers_;
};

}  // namespace paceline::sync
