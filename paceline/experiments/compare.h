#pragma once

#include <cstdint>
#include <functional>
#include <limits>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/ids.h"
#include "paceline/base/result.h"
#include "paceline/core/gradient_source.h"
#include "paceline/core/run_stats.h"
#include "paceline/experiments/cluster_spec.h"
#include "paceline/monitoring/report/json_field.h"
#include "paceline/parameter_server/coordinator/coordinator.h"
#include "paceline/sync/policy.h"

// The simulator runs one cluster under several policies, each with several seeds. It uses the
// roles and policies of a live run, on virtual time.
namespace paceline::experiments {

// The times of a push are virtual seconds since the first release.
struct PushRecord {
  std::uint32_t worker = 0;
  Step step = 0;
  double start = 0;  // Time of the worker's release.
  double end = 0;    // Time at which every server had the push.
  double applied = std::numeric_limits<double>::quiet_NaN();  // NaN if the push was never applied.
  Version version = 0;          // Version from which the worker computed.
  std::uint64_t staleness = 0;  // Number of updates in between.
};

// An Outcome describes one run: one policy with one seed.
struct Outcome {
  std::uint64_t seed = 0;
  double seconds = 0;  // Virtual time from the first release to the last update, or to the cut.
  std::uint64_t pushes = 0;  // Applied pushes.
  // Speed while there is work for all, so nobody's last slow step counts.
  double batches_per_second = 0;
  std::optional<double> samples_per_second;  // Null for a run without training.
  std::vector<std::uint64_t> steps;
  std::vector<double> wait_share;
  double wait_share_mean = 0;
  std::map<std::uint64_t, std::uint64_t> staleness;  // Number of pushes by staleness.
  std::uint64_t clock_gap_max = 0;
  std::uint64_t barriers = 0;
  std::uint64_t pushed_bytes = 0;
  std::uint64_t pulled_bytes = 0;
  double server_queue_seconds = 0;  // Mean wait of a push for its server.
  double server_busy_share = 0;     // Of the busiest server.
  std::uint64_t failures = 0;       // Lost processes.
  std::uint64_t events = 0;         // Messages and timers.
  double compute_seconds = 0;       // Processor time of the simulation.
  std::optional<double> seconds_to_target;
  std::optional<double> test_accuracy;        // From the last evaluation.
  std::optional<double> validation_accuracy;  // Of the same weights.
  std::uint64_t local_steps = 1;              // Mean steps of a worker between two merges.
  std::string local_steps_reason;             // What lockstep has chosen, and why.
  std::string param_sha256;                   // A live run's summary has the same hash.
  std::vector<core::EvaluationStats> evaluations;
  std::string decisions_sha256;  // Only for the first seed.
};

struct PolicyOutcome {
  std::string policy;              // With every option spelled out.
  std::vector<Outcome> outcomes;   // One for each seed.
  monitoring::Json history;        // Of the first seed, for the dashboard.
  std::vector<PushRecord> pushes;  // The first seed's applied pushes come first, in order.
};

// A run of this policy could not continue. A live run would fail in the same way.
struct FailedPolicy {
  std::size_t candidate = 0;  // An index into Experiment::candidates.
  std::string policy;
  Error error;  // From the first seed that failed.
};

struct Comparison {
  std::string cluster;
  std::uint32_t workers = 0;
  std::uint32_t servers = 0;
  std::uint64_t first_seed = 1;
  std::uint64_t seeds = 1;
  bool trained = false;  // The runs computed real gradients.
  std::optional<double> target_accuracy;
  std::vector<PolicyOutcome> policies;  // In the given order, without the failed ones.
  std::vector<FailedPolicy> failed;
};

using core::Sources;
// With Training, the simulated workers compute real gradients.
struct Training {
  // The experiment replaces the workers, the servers and the seed of these options.
  parameter_server::CoordinatorOptions run;
  std::uint64_t dataset_size = 0;
  core::SourcesFactory make;  // Each simulating thread calls it once.
  // Like `make`, but its evaluation uses validation data. May be empty.
  core::SourcesFactory make_validation = {};
  // The model stands in for a larger one, so ClusterSpec::parameters decides how many bytes are
  // sent.
  bool is_example = false;
};

struct Candidate {
  // A policy, kLockstep with its options (lockstep.h), a gradient code under bsp, or the name of
  // the user's own policy.
  std::string policy;
  // Makes the user's own policy. Null for a registered one.
  std::function<std::unique_ptr<sync::SyncPolicy>()> make;
};

// Spells out every option, as "elastic_bsp:15" for "elastic_bsp". A code must fit the workers.
Result<std::string> spelling_of(const Candidate& candidate, std::uint32_t workers);
// Does the same for all candidates. Two equal ones are an error.
Result<std::vector<std::string>> spellings_of(const std::vector<Candidate>& candidates,
                                              std::uint32_t workers);
bool is_code(std::string_view spelling);
bool is_lockstep(std::string_view spelling);
// Splits a list of policies and codes, such as "bsp,ssp:3,grouped:s=1,d=3".
Result<std::vector<std::string>> split_candidates(std::string_view list);

struct Experiment {
  ClusterSpec cluster;
  std::vector<Candidate> candidates;
  // A run needs `steps` or `seconds`, unless the budget of `training` ends it.
  std::optional<std::uint64_t> steps;  // Mean number of pushes of a worker.
  std::optional<double> seconds;       // Virtual seconds.
  std::uint64_t first_seed = 1;
  std::uint64_t seeds = 1;
  std::optional<Training> training;
  bool history = false;  // Whether to fill PolicyOutcome::history.
  bool pushes = false;   // Whether to fill PolicyOutcome::pushes.
  // If set, gets each line of decisions.jsonl of each candidate's first seed.
  std::function<void(std::size_t candidate, std::string_view line)> decisions;
  // If it is set, each run's thread reports the share of its run that it did since the last call.
  std::function<void(double runs)> progress;
};

// The simulator is pure, so its caller brings the threads and the clock.
struct Machine {
  // Calls work(0) to work(count - 1), in any order, on any threads; comes back when all are done.
  // Policies of one's own run on the calling thread.
  std::function<void(std::size_t count, const std::function<void(std::size_t)>& work)> run_all;
  // Returns the processor seconds of the calling thread.
  std::function<double()> processor_seconds;
};

// Runs every candidate with every seed. A misspelt policy is an error. Except for compute_seconds,
// the result depends on the experiment alone.
Result<Comparison> compare(const Experiment& experiment, const Machine& machine);

}  // namespace paceline::experiments
