#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include <nlohmann/json.hpp>

#include "paceline/base/result.h"
#include "paceline/lab/compare.h"

// advise() finds the best policy for a cluster by a race. All candidates train with the same seeds,
// and more seeds follow. A candidate that is clearly slower than the best one drops out. The
// measure is the virtual time to the target accuracy. A run that misses the target counts as twice
// the longest run of its seed (PAR2, as in algorithm selection).
//
// Seeds differ more than policies do. So policies are compared seed by seed: `relative` is the
// geometric mean of the ratios, with a 95 % interval (Student's t on their logarithms).
namespace paceline::lab {

struct Ranked {
  std::string policy;
  std::uint64_t seeds = 0;    // The policy ran with this many seeds.
  std::uint64_t reached = 0;  // This many of them reached the target.
  double seconds = 0;         // They needed this many virtual seconds, on average.
  // This divides that time by the best policy's time on the same seeds.
  double relative = 0;
  double relative_low = 0;  // With one seed, the interval is from 0 to infinity.
  double relative_high = 0;
  // The rest are means over the policy's seeds.
  std::optional<double> test_accuracy;  // It is null if it was never measured.
  double samples_per_second = 0;
  double wait_share = 0;
  std::uint64_t staleness_p95 = 0;
  double local_steps = 1;
};

// Certainty bounds how much faster another candidate may be, at the far end of its interval. It
// ignores the 5 % that the advice grants to bsp on purpose.
enum class Certainty : std::uint8_t {
  Sure,    // The bound is 2 %.
  Likely,  // The bound is 5 %.
  Open,    // The bound is higher, or there are too few seeds or candidates.
  None,    // No candidate reached the target.
};

struct Advice {
  std::string cluster;
  double target = 0;
  bool target_is_ours = false;  // The default target is one point below bsp's final accuracy.
  std::vector<Ranked> ranking;  // The advised policy is first. The others follow by `relative`.
  Certainty certainty = Certainty::None;
  // The example ends before most workers have pushed a few times, so it says little about them.
  bool is_too_short = false;
  bool has_several_machines = false;  // A network lies between the workers.
  std::string gain;                   // These three are sentences for people.
  std::string why;
  std::string how_sure;
  std::vector<FailedPolicy> failed;  // These failed with some seed, and have no rank.
  std::uint64_t runs = 0;
  double compute_seconds = 0;
  // This holds all runs in the order of the ranking, measured against `target`.
  Comparison comparison;
};

// Returns the default candidates: policies with common parameters, and codes that tolerate one
// straggler.
std::vector<std::string> usual_candidates(const ClusterSpec& cluster);

// The experiment must train. The race ends when the advice is sure, after experiment.seeds seeds,
// or when is_time_up() says so. A candidate that fails with any seed drops out. The errors are
// those of compare().
Result<Advice> advise(
    const Experiment& experiment, const Machine& machine,
    const std::function<bool()>& is_time_up = [] { return false; });

// Returns what `paceline advise --json` prints (docs/reference/json.md).
nlohmann::ordered_json to_json(const Advice& advice);

}  // namespace paceline::lab
