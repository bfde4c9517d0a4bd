#pragma once

#include <map>
#include <optional>
#include <string>
#include <vector>

#include "paceline/sync/policy_base.h"

namespace paceline::sync {

// BSP and SSP make all workers take about the same number of steps, so a worker that is always slow
// sets the pace. ASP lets each worker run at its own pace, but never brings all of them back to one
// version. ElasticBSP keeps the barriers, and drops the equal number of steps.
//
// Elastic Bulk Synchronous Parallel works like BSP, but a superstep gives fast workers more steps
// than slow ones. So all workers reach the barrier at about the same time.
//
// A superstep has two phases. In the first, each push is applied at once until every worker has
// made two pushes. This measures how long each worker's steps take. Then zipline() chooses the
// barrier, and each worker gets a quota of further pushes. All pushes but a worker's last are
// applied at once. The barrier applies the mean of the last pushes as one update and releases every
// worker.
//
// Source: Zhao, Papagelis, An, Chen, Liu, Hu, "Elastic Bulk Synchronous Parallel Model for
// Distributed Deep Learning", ICDM 2019, section III.
// Deviation:
//   - A superstep has a deadline, after which each push is its worker's last. Otherwise the others
//     would run on while a stalled worker's gradient grows old, or their last pushes would grow old
//     while that worker catches up with its quota. The deadline is:
//       - in the first phase, four steps of the slowest worker after the phase began, or after
//         every worker's first step has been measured;
//       - in the second phase, the planned barrier;
//       - once a worker waits, at most the planned wait plus that worker's last step from then.
//   - A step is predicted to take the running mean (weight 0.1) of the worker's steps, over all
//     supersteps. The paper takes the last step (Predictor::Last), whose error grows with every
//     step ahead. The first step of a process is slow and does not count once there is a second.
//   - A step is measured from the release to the push, without the time that a worker waits.
//   - Predictions begin with the next push; if it is overdue, it is expected now. The authors'
//     published code begins with the last push (Points::Paper).
//   - The policy predicts R_p = max(R, ceil(2 max I / I_p)) steps of worker p (I: time of a step).
//     That covers two steps of the slowest worker. With R alone, fast workers wait.
//   - Workers come and go. A stalled worker leaves too, unless an option selects a published form.
//   - Nobody computes across a barrier. So if a worker has begun its next step ahead, its push is
//     not its last one, whatever (4), (6) and (8) say. It may not compute ahead again after that.
//
// Invariants:
//   (1) a push is applied once: when it comes, or at the next barrier;
//   (2) a barrier's update holds the last push of each worker, even if the worker has left since;
//   (3) no worker waits in the first phase before the deadline. Unless one has waited, the plan is
//       made as soon as all workers in the run have made two pushes. A worker that leaves can also
//       cause this;
//   (4) a quota is 1 to kMaxAhead more pushes, however long the steps are (limits.h);
//   (5) the barrier happens as soon as every worker in the run waits for it. A worker that leaves
//       can also cause this;
//   (6) a worker that joins in the second phase has no quota. It runs until all workers with a
//       quota wait, and then its next push is its last. So it delays the barrier by one step at
//       most;
//   (7) when no worker is in the run, the superstep is over. The next worker begins a new one;
//   (8) after the deadline, no update precedes the barrier. So no gradient grows older.
// Cost: O(log n) per push, O(n log n) per barrier, O(sum R_p log n) time and O(n) memory per plan.
// An event costs O(n) while there is no deadline.
class ElasticBSP final : public PolicyBase {
 public:
  enum class Predictor { Mean, Last };
  enum class Points { Future, Paper };
  struct Options {
    std::uint32_t lookahead = 15;  // R; 1 to kMaxAhead
    Predictor predictor = Predictor::Mean;
    Points points = Points::Future;
  };

  explicit ElasticBSP(Options options) : options_(options) {}
  std::string spec() const override;
  bool allows_takeovers() const override {
    return options_.predictor == Predictor::Mean && options_.points == Points::Future;
  }
  bool allows_lookahead(WorkerId worker) const override;
  bool allows_merging() const override { return true; }

 private:
  struct Worker {
    Time released{};
    Time last_push{};
    Duration interval{};          // predicted; starts again when the worker joins
    std::uint64_t intervals = 0;  // measured since it joined
    std::uint64_t pushes = 0;     // in this superstep
    std::uint64_t quota = 0;      // pushes to make in this superstep; 0: none set
    bool waiting = false;
    bool is_overdue = false;  // It has pushed after the deadline.
  };

  Decision joined(WorkerId id, Time now) override;
  Decision pushed(const PushId& push, Time now) override;
  Decision left(WorkerId id, Time now) override;

  void note_interval(Worker& worker, Duration interval) const;
  bool was_last(const Worker& worker) const;
  void settle(Decision& decision, Time now);  // Makes the plan or the barrier if it is due.
  Duration longest_interval() const;
  void limit_first_phase(Time now);
  void make_plan(Decision& decision, Time now);
  void make_barrier(Decision& decision, Time now);

  Options options_;
  bool planned_ = false;
  Duration planned_wait_{};       // Predicted wait of the first worker at the barrier.
  std::optional<Time> deadline_;  // None until each worker's step has a prediction.
  std::map<WorkerId, Worker> workers_;
  std::vector<PushId> buffer_;

  // Counts of workers, so that no event has to loop over them.
  std::size_t monitored_ = 0;   // with two pushes or more
  std::size_t waiting_ = 0;     // at the barrier
  std::size_t quota_open_ = 0;  // with a quota not met yet
};

}  // namespace paceline::sync
