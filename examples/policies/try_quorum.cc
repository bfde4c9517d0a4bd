// Checks the contract of the quorum policy, and compares it with BSP and ASP.
#include <cstdio>
#include <ctime>
#include <memory>

#include "paceline/experiments/compare.h"
#include "paceline/sync/contract.h"
#include "quorum.h"

using namespace paceline;

namespace {

// The program is single-threaded.
const experiments::Machine kMachine{
    .run_all =
        [](std::size_t count, const std::function<void(std::size_t)>& work) {
          for (std::size_t i = 0; i < count; ++i) work(i);
        },
    .processor_seconds = [] { return static_cast<double>(std::clock()) / CLOCKS_PER_SEC; }};

experiments::ClusterSpec profile(std::string_view name) {
  for (const experiments::ClusterSpec& cluster : experiments::profiles()) {
    if (cluster.name == name) return cluster;
  }
  return experiments::equal_cluster(8);
}

int fail_with(const Error& error) {
  std::fprintf(stderr, "%s\n", to_string(error).c_str());
  return 1;
}

}  // namespace

int main() {
  const auto make = [] { return std::make_unique<sync::Quorum>(1); };
  if (const Status kept = sync::check_contract(make); !kept) return fail_with(kept.error());
  std::puts("the contract is kept");

  const experiments::Experiment experiment{
      .cluster = profile("one_slow_of_eight"),
      .candidates = {{"bsp", {}}, {"quorum:1", make}, {"asp", {}}},
      .steps = 200};
  const auto comparison = experiments::compare(experiment, kMachine);
  if (!comparison) return fail_with(comparison.error());
  for (const experiments::PolicyOutcome& policy : comparison->policies) {
    const experiments::Outcome& outcome = policy.outcomes.front();
    const double rate = outcome.batches_per_second;
    const std::string bar(static_cast<std::size_t>(2.5 * rate), '#');
    std::printf("%-10s %5.2f batches/s  %s\n", policy.policy.c_str(), rate, bar.c_str());
  }
  std::printf("decisions of quorum:1: %.16s\n",
              comparison->policies[1].outcomes.front().decisions_sha256.c_str());
  return 0;
}
