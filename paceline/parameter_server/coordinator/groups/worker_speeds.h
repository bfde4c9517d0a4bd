#pragma once

#include <array>
#include <cstddef>
#include <deque>
#include <map>
#include <optional>

#include "paceline/base/ids.h"
#include "paceline/base/time.h"
#include "paceline/parameter_server/coordinator/groups/group_planner.h"

namespace paceline::parameter_server {

// Measures how fast the workers of a run on partitioned data are.
//
// A worker's time has a part for each gradient and a part for each sample. Its times before and
// after a change of its partitions tell them apart. The other workers' changes count too, because
// they compute the same model.
// Medians keep out warm-ups, validations and stalls.
//
// A code cancels the slow members of a group, and a cancelled step reports no time. So such a
// worker now and then gets a *probe*: it finishes a step that nobody needs any more.
class WorkerSpeeds {
 public:
  // What a worker computes in a step.
  struct Load {
    std::size_t partitions = 0;
    double share = 0;  // Of the step's samples. Above 0.
    bool operator==(const Load&) const = default;
  };

  // A C++ worker computes one gradient for each partition, and a script one for all.
  WorkerSpeeds(std::size_t partitions, bool has_gradient_per_partition)
      : partitions_(static_cast<double>(partitions)),
        has_gradient_per_partition_(has_gradient_per_partition) {}

  void released(const PushId& push, Load load, Time now);
  // Call it for a cancelled step. Returns true if the worker should finish it as a probe.
  bool begin_probe(const PushId& push, Time now);
  // Returns true if the report ends a probe.
  bool reported(const PushId& push, Duration pass, Time now);
  // The worker's push has counted. Its pull and its push have taken that many seconds.
  void exchanged(WorkerId worker, double seconds, Time now);
  void forget(WorkerId worker) { workers_.erase(worker); }

  bool is_measured(WorkerId worker) const;
  std::optional<WorkerCost> cost_of(WorkerId worker) const;  // Null unless it is measured.
  std::optional<Time> last_exchange(WorkerId worker) const;  // Or else its first release.

 private:
  // The candidates for the share of a usual gradient's time that does not depend on its samples.
  static constexpr std::array kFixedShares{0.0, 0.02, 0.05, 0.1, 0.2, 0.35,
                                           0.5, 0.65, 0.8,  0.9, 1.0};
  using Errors = std::array<double, kFixedShares.size()>;  // Of each candidate's predictions.

  struct Timing {
    Load load;
    double pass = 0;  // seconds
  };
  struct Worker {
    Load load;
    PushId first_with_load;
    std::deque<double> passes;  // Under `load`.
    std::deque<double> exchanges;
    std::optional<Timing> timing;         // The newest median.
    std::optional<Timing> timing_before;  // The last median under the load before.
    Errors errors{};                      // For the last change of its load.
    Errors older_errors{};
    std::optional<PushId> newest_report;
    std::optional<PushId> probe;
    Time released{};
    Time next_probe{};
    Time exchanged{};
  };

  double work_in(Load load, double fixed_share) const;
  double fixed_share_of(WorkerId worker) const;
  double exchange_of(WorkerId worker) const;

  double partitions_;
  bool has_gradient_per_partition_;
  std::map<WorkerId, Worker> workers_;
};

}  // namespace paceline::parameter_server
