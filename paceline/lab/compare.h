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

#include "paceline/algo/sync/policy.h"
#include "paceline/base/ids.h"
#include "paceline/base/result.h"
#include "paceline/core/coordinator/coordinator.h"
#include "paceline/core/run_stats.h"
#include "paceline/core/worker/gradient_source.h"
#include "paceline/lab/cluster_spec.h"

// The laboratory: the same cluster under several policies, each over several seeds. Roles and
// policies are those of a live run, on virtual time.
namespace paceline::lab {

// What a worker did, in virtual seconds since the first release.
struct Segment {
  enum class Kind : std::uint8_t {
    Pull,     // released, parameters on their way
    Compute,  // a gradient
    Push,     // until every server holds it
    Wait,     // until it is released
  };
  std::uint32_t worker = 0;
  Kind kind = Kind::Compute;
  double begin = 0;
  double end = 0;
};

// The beginning of a run, for pictures.
struct Timeline {
  std::vector<Segment> segments;  // by end; about kTimelineSegments a worker
  std::vector<double> barriers;   // updates of more than one push, as long as segments are kept
};
inline constexpr std::uint32_t kTimelineWorkers = 16;  // the first ones are shown
inline constexpr std::size_t kTimelineSegments = 100;

// A push. Times are virtual seconds since the first release.
struct PushRecord {
  std::uint32_t worker = 0;
  Step step = 0;
  double start = 0;  // the worker is released
  double end = 0;    // every server has the push
  double applied =
      std::numeric_limits<double>::quiet_NaN();  // it is in the model; NaN: it never was
  Version version = 0;                           // of the parameters that it was computed from
  std::uint64_t staleness = 0;  // versions between these and its own update, or its arrival
};

// One run: a policy with a seed.
struct Outcome {
  std::uint64_t seed = 0;
  double seconds = 0;  // virtual, first release to last applied push, or all that was asked for
  std::uint64_t pushes = 0;  // applied
  // The workers train this fast while there is work for all, so nobody's last slow step counts.
  double batches_per_second = 0;
  std::optional<double> samples_per_second;  // A run without training has no samples.
  std::vector<std::uint64_t> steps;
  std::vector<double> wait_share;
  double wait_share_mean = 0;
  std::map<std::uint64_t, std::uint64_t> staleness;  // versions -> pushes
  std::uint64_t clock_gap_max = 0;
  std::uint64_t barriers = 0;
  std::uint64_t pushed_bytes = 0;
  std::uint64_t pulled_bytes = 0;
  double server_queue_seconds = 0;  // mean wait of a push for its server
  double server_busy_share = 0;     // of the busiest server
  std::uint64_t failures = 0;       // processes lost on the way
  std::uint64_t events = 0;         // messages and timers
  double compute_seconds = 0;       // on this machine's processor
  std::optional<double> seconds_to_target;
  std::optional<double> test_accuracy;  // of the last evaluation; null: there was none
  std::uint64_t local_steps = 1;        // between two merges, on average
  std::string local_steps_reason;       // if "auto" chose them
  std::string param_sha256;             // as a live run's summary has it
  std::vector<core::EvaluationStats> evaluations;
  std::string decisions_sha256;  // of the first seed; empty for the others
};

struct PolicyOutcome {
  std::string policy;              // its full spelling
  std::vector<Outcome> outcomes;   // [seeds]
  Timeline timeline;               // of the first seed
  std::vector<PushRecord> pushes;  // of the first seed, as they were applied; then the others
};

// One of whose runs could not go on: a live one would end like it.
struct FailedPolicy {
  std::size_t candidate = 0;  // its place among them
  std::string policy;
  Error error;  // of the first such seed
};

struct Comparison {
  std::string cluster;
  std::uint32_t workers = 0;
  std::uint32_t servers = 0;
  std::uint64_t first_seed = 1;
  std::uint64_t seeds = 1;
  bool trained = false;  // with real gradients
  std::optional<double> target_accuracy;
  std::vector<PolicyOutcome> policies;  // as they were asked for, without those that failed
  std::vector<FailedPolicy> failed;
};

using core::Sources;
// Real gradients.
struct Training {
  // Budget, batch, rule, schedule, evaluation and target; workers, servers and seed are the
  // experiment's.
  core::CoordinatorOptions run;
  std::uint64_t dataset_size = 0;
  core::SourcesFactory make;  // called once for each thread that simulates
  // The model stands for one of ClusterSpec::parameters: so many bytes travel.
  bool is_example = false;
  bool is_rate_ours = false;  // nobody has named the learning rate: see has_half_rate()
};

struct Candidate {
  // Spelling, with local_steps=H as a last option; that of a gradient code stands for bsp under it;
  // or the name of one's own policy.
  std::string policy;
  // One's own; null: the registry's.
  std::function<std::unique_ptr<sync::SyncPolicy>()> make;
};

// In full: "elastic_bsp:15" of "elastic_bsp". workers: of the cluster, that a code must fit.
Result<std::string> spelling_of(const Candidate& candidate, std::uint32_t workers);
// Of all of them; no two may be alike.
Result<std::vector<std::string>> spellings_of(const std::vector<Candidate>& candidates,
                                              std::uint32_t workers);
bool is_code(std::string_view spelling);
// The example's learning rate is too high for local steps. So a policy whose spelling names a
// number of them trains with half of it.
bool has_half_rate(std::string_view spelling, const Training& training);
// "bsp,ssp:3,grouped:s=1,d=3": as sync::split_policies, codes too.
Result<std::vector<std::string>> split_candidates(std::string_view list);

struct Experiment {
  ClusterSpec cluster;
  std::vector<Candidate> candidates;
  // One of the two; with `training` neither is needed: its budget counts.
  std::optional<std::uint64_t> steps;  // a worker: `steps` times workers pushes are made
  std::optional<double> seconds;       // virtual
  std::uint64_t first_seed = 1;
  std::uint64_t seeds = 1;
  std::optional<Training> training;
  bool timeline = false;  // PolicyOutcome::timeline is wanted
  bool pushes = false;    // and PolicyOutcome::pushes
  // Lines of decisions.jsonl of each candidate's first seed, without their ends. null: nobody asks.
  std::function<void(std::size_t candidate, std::string_view line)> decisions;
  // Called now and then, on the thread of a run: what is done of it since the last call, 0 to 1.
  // Over all calls, the number of runs. null: nobody asks.
  std::function<void(double runs)> progress;
};

// What the simulator, which is pure, cannot do itself.
struct Machine {
  // Calls work(0) to work(count - 1), in any order, on any threads; comes back when all are done.
  // Policies of one's own run on the calling thread.
  std::function<void(std::size_t count, const std::function<void(std::size_t)>& work)> run_all;
  // Processor seconds of the calling thread.
  std::function<double()> processor_seconds;
};

// Every candidate with every seed. Errors: a policy's spelling. What comes out depends on the
// experiment alone, but for compute_seconds.
Result<Comparison> compare(const Experiment& experiment, const Machine& machine);

}  // namespace paceline::lab
