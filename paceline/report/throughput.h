#pragma once

#include <cstdint>
#include <deque>
#include <string>
#include <vector>

#include <nlohmann/json_fwd.hpp>

#include "paceline/core/run_stats.h"
#include "paceline/store/run_spec.h"

namespace paceline::report {

// How a run goes right now: how fast it is, which machine does how much of it, and how near the
// whole is to the sum of its parts. By the last ten seconds.
class Throughput {
 public:
  void update(const core::RunStats& stats);
  const core::RunStats& stats() const { return stats_; }

  // What `paceline status --json` prints, but for the run's name. hosts: of each worker.
  nlohmann::ordered_json json(const store::RunSpec& config,
                              const std::vector<std::string>& hosts) const;

 private:
  struct Moment {
    Time at{};
    std::vector<std::uint64_t> steps;  // [workers]
    std::vector<Duration> busy;
  };
  std::deque<Moment> moments_;  // the oldest first
  core::RunStats stats_;
};

// A line: "682 samples a second: gpubox 71 %, laptop 29 %; 0.97 of the sum of the parts". It says
// steps instead if the script draws its own data. status: of Pace::json(). Empty before anybody has
// made a step.
std::string throughput_text(const nlohmann::ordered_json& status);

}  // namespace paceline::report
