#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <span>
#include <vector>

#include "paceline/core/outbox.h"
#include "paceline/parameter_server/coordinator/membership/roster.h"
#include "paceline/parameter_server/coordinator/options.h"

// A frozen process or a host without power closes no connection. Under BSP all workers would wait
// for it for ever. So silence counts as a failure. Workers and servers have different limits:
// another worker can take a worker's samples, but a server may hold the only copy of its shard.
namespace paceline::parameter_server {

// Pings every process, and names those that have been silent for too long or cannot read what they
// are sent. The coordinator acts on its verdicts.
class FailureDetector {
 public:
  FailureDetector(const CoordinatorOptions& options, core::Outbox& out, Roster& roster)
      : options_(options), out_(out), roster_(roster) {}

  void start();
  // True: it has sent a round of pings.
  bool tick();
  std::uint64_t last_ping() const { return ping_; }  // number

  // silence: gets the time since each server was last heard.
  std::optional<std::uint32_t> lost_server(std::vector<Duration>& silence);

  struct SilentWorkers {
    std::vector<WorkerId> workers;
    Duration limit{};  // that they have passed
  };
  // blocks_others: says whether the whole run waits for these workers. Then the limit is shorter.
  SilentWorkers silent_workers(const std::function<bool(std::span<const WorkerId>)>& blocks_others);
  bool is_evaluator_silent();

  // The worker's link broke on what was sent. True: it did so before, without a push in between.
  bool refused_again(WorkerId worker) { return ++refusals_[worker] >= 2; }
  bool cannot_talk(WorkerId worker) const {
    return refusals_.contains(worker) && refusals_.at(worker) >= 2;
  }
  void forgive(WorkerId worker) { refusals_.erase(worker); }

 private:
  void warn_of(WorkerId worker);

  const CoordinatorOptions& options_;
  core::Outbox& out_;
  Roster& roster_;
  Time pinged_{};
  std::uint64_t ping_ = 0;
  core::Reminder reminder_;
  std::map<WorkerId, Time> warned_;
  std::map<WorkerId, std::uint32_t> refusals_;
};

}  // namespace paceline::parameter_server
