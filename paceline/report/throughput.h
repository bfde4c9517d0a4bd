#pragma once

#include <cstdint>
#include <deque>
#include <string>
#include <vector>

#include <nlohmann/json_fwd.hpp>

#include "paceline/core/run_stats.h"
#include "paceline/store/run_spec.h"

namespace paceline::report {

// Throughput measures the last ten seconds of a run: its speed, and each machine's share.
class Throughput {
 public:
  void update(const core::RunStats& stats);
  const core::RunStats& stats() const { return stats_; }
  // Returns false if training is over or stands still, as while a script validates or saves.
  bool makes_steps() const;

  // Returns what `paceline status --json` prints, except for the run's name. `hosts` has an entry
  // for each worker.
  nlohmann::ordered_json json(const store::RunSpec& config,
                              const std::vector<std::string>& hosts) const;

 private:
  struct Moment {
    Time at{};
    std::uint64_t applied = 0;
    std::vector<std::uint64_t> steps;  // [workers]
    std::vector<Duration> busy;
  };
  std::deque<Moment> moments_;  // The oldest comes first.
  core::RunStats stats_;
  Time stepped_{};  // update() last saw a new step then.
};

// Turns the result of Throughput::json() into a line such as "1.38 times as fast as the fastest
// machine alone; 682 samples a second: gpubox 71 %, laptop 29 %". The line counts steps if the
// batch size is unknown. It is empty before the first step.
std::string throughput_text(const nlohmann::ordered_json& status);

}  // namespace paceline::report
