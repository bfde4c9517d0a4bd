#pragma once

#include <array>
#include <deque>
#include <map>
#include <optional>

#include "paceline/core/run_stats.h"

namespace paceline::parameter_server {

// Measures the StepCost of each worker. The number of parts and the reported speed-up depend on it.
//
// A step lasts from its release to its complete push. The worker times the pass, and the rest is
// the *exchange*. The fixed share of a pass comes from two consecutive passes of different sizes,
// because a worker's speed may change between passes that are further apart. Medians keep out
// warm-ups, validations and stalls.
class StepCosts {
 public:
  explicit StepCosts(core::RunStats& stats) : stats_(stats) {}  // `stats` outlives the costs.

  void released(const PushId& push, Time now);
  // These two come in any order, and the report may come after the next release. The later one
  // returns the seconds of the step's exchange. A step computes `gradients` gradients, each of the
  // given `share` of a batch.
  std::optional<double> pushed(const PushId& push, double share, Time now);
  std::optional<double> reported(const PushId& push, Duration pass, std::uint32_t gradients);

 private:
  struct OpenStep {
    PushId push;
    Time released{};
    double share = 0;
    std::optional<Time> pushed = {};
    std::optional<Duration> pass = {};
    double gradients = 1;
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
  };

  OpenStep* find(const PushId& push);
  std::optional<double> close_if_complete(const OpenStep& step);
  static void add(Worker& worker, const Timing& timing);
  static core::StepCost cost_of(const Worker& worker);

  core::RunStats& stats_;
  std::map<WorkerId, Worker> workers_;
};

}  // namespace paceline::parameter_server
