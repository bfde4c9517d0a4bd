#pragma once

#include <array>
#include <deque>
#include <map>
#include <optional>
#include <span>

#include "paceline/core/run_stats.h"
#include "paceline/parameter_server/coordinator/resize_cost.h"

namespace paceline::parameter_server {

// Predicts a worker's next step. All fields are seconds.
struct Pace {
  double overhead = 0;    // The exchange, and the fixed cost of a pass.
  double per_batch = 1;   // The rest of a whole batch's pass. It is above 0.
  double whole_pass = 1;  // A whole batch without the exchange.
  // A worker that computes ahead hides its exchange. But a pass then waits this long for its push.
  double delay = 0;
  double hidden_exchange = 0;

  double seconds(double share) const { return overhead + share * per_batch; }
  double share_within(double seconds) const { return (seconds - overhead) / per_batch; }
};

// Returns each worker's speed over the sum of the speeds.
std::map<WorkerId, double> shares_of(const std::map<WorkerId, Pace>& paces);

// Measures the StepCost of each worker. The sizes of parts and the reported speed-up depend on it.
//
// A step lasts from its release to its complete push. The worker times the pass, and the rest is
// the *exchange*. The fixed share of a pass comes from two consecutive passes of different sizes,
// because a worker's speed may change between passes that are further apart. Medians keep out
// warm-ups, validations and stalls. A pass does not count if its new size has made it slow.
class StepCosts {
 public:
  explicit StepCosts(core::RunStats& stats) : stats_(stats) {}  // `stats` outlives the costs.

  void released(const PushId& push, Time now);
  // These two come in any order, and the report may come after the next release. The later one
  // returns the seconds of the step's exchange. A step computes `gradients` gradients, each of the
  // given `share` of a batch. If it has begun before its release, they have that share together,
  // and `held_back` is the time from its parameters to its push.
  std::optional<double> pushed(const PushId& push, double share, Time now);
  std::optional<double> reported(const PushId& push, Duration pass, std::uint32_t gradients,
                                 std::optional<Duration> held_back = {});
  // From now on the worker computes ahead, with this number of passes for each push. 0: it does
  // not.
  void expect_passes(WorkerId worker, std::uint64_t passes) { workers_[worker].passes = passes; }
  double passes_per_exchange(WorkerId worker) const;  // 0 without a measurement.

  // A worker without a measurement gets the mean pace of the others.
  std::map<WorkerId, Pace> paces_of(std::span<const WorkerId> workers) const;
  double seconds_since(const PushId& push, Time now) const;  // Since its release, or 0.
  bool is_measured(WorkerId worker) const { return pace_of(worker).has_value(); }
  ResizeCost resize_cost() const;  // That of the worker which has measured it most often.

 private:
  struct OpenStep {
    PushId push;
    Time released{};
    double share = 0;
    std::optional<Time> pushed = {};
    std::optional<Duration> pass = {};
    double gradients = 1;
    std::optional<Duration> held_back = {};
  };
  struct Timing {
    double share = 0;
    double pass = 0;  // seconds
    double exchange = 0;
  };
  struct Worker {
    std::array<std::optional<OpenStep>, 2> open;  // By the parity of the step.
    std::deque<Timing> recent;
    std::deque<double> fixed_shares;
    std::deque<double> gaps;  // Seconds between two passes while it computes ahead.
    std::uint64_t passes = 0;
    ResizeCost resizes;
  };

  OpenStep* find(const PushId& push);
  std::optional<double> close_if_complete(const OpenStep& step);
  std::optional<Pace> pace_of(WorkerId worker) const;
  static void add(Worker& worker, const Timing& timing);
  static core::StepCost cost_of(const Worker& worker);

  core::RunStats& stats_;
  std::map<WorkerId, Worker> workers_;
};

}  // namespace paceline::parameter_server
