// The fuzzer reads each byte string as a cluster file and as a run. Every accepted cluster must be
// valid for the simulator.

#include <cmath>
#include <cstddef>
#include <cstdint>
#include <sstream>
#include <string_view>

#include "paceline/base/check.h"
#include "paceline/experiments/cluster_spec.h"

using namespace paceline;  // NOLINT: a fuzzer of one function

namespace {

void check(const Result<experiments::ClusterSpec>& cluster) {
  if (!cluster) {
    PACELINE_CHECK(!cluster.error().what.empty(), "an error says what is wrong");
    PACELINE_CHECK(cluster.error().where.starts_with("f"), "an error says where");
    return;
  }
  PACELINE_CHECK(!cluster->workers.empty(), "a cluster has workers");
  PACELINE_CHECK(cluster->servers > 0, "a cluster has servers");
  for (const experiments::WorkerSpec& worker : cluster->workers) {
    PACELINE_CHECK(sim::mean_of(worker.speed.step) > Duration{}, "a step takes time");
    PACELINE_CHECK(!worker.presence.empty(), "a worker is there at some time");
    PACELINE_CHECK(!worker.link || worker.link->latency >= Duration{},
                   "latency is no time machine");
  }
  sim::Scenario scenario;
  put(*cluster, scenario);
  sim::StepClock clock(scenario.speeds.front(), Rng(1));
  Time now{};
  for (int i = 0; i < 4; ++i) {
    const Duration step = clock.next(now);
    PACELINE_CHECK(step > Duration{} && step <= sim::kLongestStep, "a step has a length");
    now += step;
  }
}

}  // namespace

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  const std::string_view text(reinterpret_cast<const char*>(data), size);
  check(experiments::parse_cluster(text, "f"));
  std::istringstream lines{std::string(text)};
  check(experiments::cluster_of_run(lines, "f"));
  return 0;
}
