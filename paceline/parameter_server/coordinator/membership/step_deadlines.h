#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <vector>

#include "paceline/base/ids.h"
#include "paceline/base/time.h"
#include "paceline/protocol/common_messages.h"

// DynamicSSP and ElasticBSP bound the staleness, so one stalled worker soon stops all others. The
// failure detector is too slow for that case, because it must not expel healthy hosts. A missed
// deadline costs only one gradient, so a deadline can be much shorter (ADR 30).
namespace paceline::parameter_server {

// Predicts each worker's step, from the release to the push, and finds the steps that are overdue.
//
//   prediction = the worker's last step, or the median of its recent steps if that is longer
//   timeout    = 4 * prediction + 50 ms
//
// The prediction for a worker's first step is four times the longest one of the other workers.
//
// Invariant: each miss doubles the next timeout, for that worker and for those samples. So a worker
// that has become slower contributes again, and an expensive batch is trained in the end.
class StepDeadlines {
 public:
  // `position` is the first sample of the step.
  void released(WorkerId worker, std::uint64_t position, Time now);
  void pushed(WorkerId worker, Time now);
  void missed(WorkerId worker);  // The run has cancelled its overdue step.
  void left(WorkerId worker);
  // These samples have a gradient now.
  void computed(protocol::Range samples);

  std::vector<WorkerId> overdue(Time now) const;   // Sorted by id.
  std::optional<Time> next_after(Time now) const;  // Time at which the next step is overdue.

 private:
  struct Worker {
    std::optional<Time> released;  // Null between two steps.
    std::uint64_t position = 0;
    std::vector<Duration> recent;  // Its last steps, oldest first.
    Duration prediction{};         // 0 before its first push.
    Duration missed{};             // Last timeout that it has missed since its last push.
  };

  std::map<WorkerId, Time> deadlines() const;
  Duration longest_prediction() const;
  Duration timeout(const Worker& worker, Duration longest) const;

  std::map<WorkerId, Worker> workers_;
  std::map<std::uint64_t, Duration> missed_;  // Missed timeouts of open samples, by position.
};

}  // namespace paceline::parameter_server
