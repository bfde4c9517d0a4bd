#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include <nlohmann/json.hpp>

#include "paceline/base/result.h"
#include "paceline/lab/compare.h"

// Which policy for this cluster? The candidates race: all train with the same seeds, more and more
// of them, and whoever is clearly slower than the best is out. The measure is the virtual time to
// the target accuracy; a run that misses the target counts as twice the longest run of its seed
// (PAR2, as in algorithm selection).
//
// Seeds differ more than policies do. So policies are compared seed by seed: `relative` is the
// geometric mean of the ratios, with a 95 % interval (Student's t on their logarithms).
namespace paceline::lab {

struct Ranked {
  std::string policy;
  std::uint64_t seeds = 0;    // it was tried with
  std::uint64_t reached = 0;  // of them, the target
  double seconds = 0;         // virtual, to the target: mean of the seeds that reached it
  // That time over the first one's, on the same seeds.
  double relative = 0;
  double relative_low = 0;  // the interval; one seed has none, and these are 0 and infinity
  double relative_high = 0;
  // Means over its seeds.
  std::optional<double> test_accuracy;  // null: never measured
  double samples_per_second = 0;
  double wait_share = 0;
  std::uint64_t staleness_p95 = 0;
  double local_steps = 1;
};

// By how much another candidate may be faster than the advice, at the far end of its interval.
// Up to 5 % that bsp loses on purpose do not count.
enum class Certainty : std::uint8_t {
  Sure,    // 2 %
  Likely,  // 5 %
  Open,    // more, or there are too few seeds, or no other candidate
  None,    // nothing reached the target
};

struct Advice {
  std::string cluster;
  double target = 0;
  bool target_is_ours = false;  // nobody set one: a point below what bsp ends with
  std::vector<Ranked> ranking;  // the advice first, then by `relative`
  Certainty certainty = Certainty::None;
  // The example ends before most workers have pushed a few times, so it says little about them.
  bool is_too_short = false;
  bool has_several_machines = false;  // there is a network between the workers
  std::string gain;                   // a sentence each
  std::string why;
  std::string how_sure;
  std::vector<FailedPolicy> failed;  // with some seed; not in the ranking
  std::uint64_t runs = 0;
  double compute_seconds = 0;
  // All runs, by rank, each policy with the seeds that it was tried with; the target is `target`.
  Comparison comparison;
};

// What is worth a try when nobody says: policies with usual parameters, and codes that bear one
// straggler.
std::vector<std::string> usual_candidates(const ClusterSpec& cluster);

// experiment: with training. It stops as soon as the advice is sure, and at the latest after
// experiment.seeds seeds, or when is_time_up says so after some of them. A candidate that fails
// with one of its seeds is out. Errors: as compare().
Result<Advice> advise(
    const Experiment& experiment, const Machine& machine,
    const std::function<bool()>& is_time_up = [] { return false; });

// Without what is for people at a terminal (docs/reference/json.md).
nlohmann::ordered_json to_json(const Advice& advice);

}  // namespace paceline::lab
