#pragma once

#include <optional>
#include <set>
#include <span>
#include <string>

#include "paceline/core/machine.h"
#include "paceline/lockstep/planner/activity.h"
#include "paceline/lockstep/planner/backends.h"
#include "paceline/lockstep/planner/gain_check.h"
#include "paceline/lockstep/planner/limits.h"
#include "paceline/lockstep/planner/plan.h"
#include "paceline/sync/shares.h"

// The planner's input: the workers, their links, the script and the user's choices.
namespace paceline::lockstep {

inline constexpr double kReplicaOverModel = 3;     // Adam keeps two values for each weight.
inline constexpr double kBucketBytes = 4U << 20U;  // Maximum size of a gradient's bucket.

// The path between a worker and the coordinator. The defaults hold within one host.
struct Link {
  enum class Source : std::uint8_t { Probes, Exchanges };

  double round_trip = 2e-4;  // seconds
  double seconds_per_byte = 1e-9;
  Source source = Source::Probes;  // of the estimate

  double seconds(double bytes) const { return round_trip + bytes * seconds_per_byte; }
  bool is_long() const { return round_trip >= core::kLongRoundTrip; }
};

struct Candidate {
  WorkerId id;
  std::optional<sync::StepTime> time;  // Null until the worker has made a few steps.
  bool is_on_trial = true;             // Its time may still be far off.
  std::uint64_t capacity = 1;
  Link link = {};
  bool is_remote = false;
  bool is_main = false;
  bool has_weights = false;  // It has the run's weights, and needs no copy.
  bool has_optimizer = false;
  bool has_base = false;                     // Merges can bring it the run's weights.
  std::optional<sync::StepTime> bound = {};  // Its time, or else a cautious guess.
  double noise = 0;                          // Usual relative error of `time` in one step.
  std::uint64_t largest_part = 0;            // Largest part on which it has made a few steps.
  sync::ResizeTimer resizes = {};
  std::map<Traffic, double> overheads = {};  // Seconds of copying and encoding in a round.
  double epoch_delay = 0;  // Seconds by which it begins an epoch later than the main worker.
  double takeover_seconds = HUGE_VAL;  // Seconds that it costs to go on without it meanwhile.

  double seconds_to_take(std::uint64_t size) const {
    return std::ranges::count(resizes.sizes(), size) > 0 ? 0 : resizes.seconds();
  }
};

struct PlannerInput;

// Remembers how much longer real exchanges took than their links suggest. Gradients overlap with
// the backward pass, and a busy host is slower than a probe.
class Corrections {
 public:
  void observe(const PlannerInput& input, std::span<const Candidate> workers, protocol::Mode mode,
               Encoding encoding, double seconds);
  void observe_collective(const PlannerInput& input, std::span<const Candidate> workers,
                          double seconds);
  // Returns the wait after a backward pass that takes `backward` seconds.
  double gradient_seconds(const PlannerInput& input, std::span<const Candidate> workers,
                          double backward = 0) const;
  // The same over Paceline's own links, even if the workers may have a group.
  double own_link_seconds(const PlannerInput& input, std::span<const Candidate> workers,
                          double backward = 0) const;
  double merge_seconds(const PlannerInput& input, std::span<const Candidate> workers,
                       Encoding encoding) const;
  // Returns 1, unless the last exchanges took so long that the links must have changed.
  double slowdown() const { return slowdown_; }
  bool suggests_faster_links() const { return short_exchanges_ >= 20; }

 private:
  double gradient_ratio(bool is_remote) const;

  std::vector<double> gradients_[2];  // Recent ratios within one host, and between hosts.
  std::vector<double> collectives_;
  double merges_ = 1;
  double slowdown_ = 1;
  std::uint64_t short_exchanges_ = 0;  // Lossy ones in a row.
};

// The workers that a plan must include.
enum class Participation : std::uint8_t {
  Useful,  // Only the workers that make the run faster.
  OnTime,  // Each worker that can finish a small part without delaying the step.
  All,     // Even a slow worker. Otherwise a load peak could leave it idle until a later trial.
};

struct UserChoices {
  bool merges = false;                            // Local SGD instead of synchronous steps.
  std::optional<std::uint64_t> merge_steps = {};  // Only the simulator fixes this interval.
  bool forces_sharing = false;  // All workers share synchronous steps, even if that is slower.
  bool must_split = false;      // All workers get slices of a batch, whatever an audit finds.
  bool is_exact = false;        // The user allows nothing that changes the result.
  std::optional<Compression> compression = {};  // If unset, the planner chooses.

  Participation participation() const {
    if (merges) return Participation::OnTime;
    return forces_sharing || must_split ? Participation::All : Participation::Useful;
  }
  bool wants_all_workers() const { return participation() != Participation::Useful; }
};

struct PlannerInput {
  sync::Batching batch;
  double float32_bytes = 0;           // Size of an exchange without compression.
  double lossless_bytes = 0;          // Size of the buffers in it.
  bool has_bfloat16_weights = false;  // All trained ones, on all workers.
  bool computes_in_bfloat16 = false;  // As under autocast.
  double first_share = 0;  // Share of the first trained tensor, whose gradient comes last.
  double buckets = 1;
  std::uint64_t epoch_steps = 0;  // 0: the script has no epochs
  double steps_left = 0;          // A guess, unless the script names its last step.
  UserChoices user = {};
  Corrections corrections = {};
  std::vector<core::Machine> machines = {};  // With only the aggregators that the run may use now.
  Backends backends = {};                    // Of torch.distributed, for synchronous steps.
  std::set<WorkerId> late = {};              // Workers that are expected back.
  double audit_gap = HUGE_VAL;  // Steps between two audits whose passes replace parts of steps.
  bool suits_servers = true;    // False if the parameter server would refuse the script.
  bool suits_merges = true;     // False if merges would harm the script.
  bool may_share = true;        // False while the GainCheck pauses the sharing.
  std::optional<TimedSteps> timed = {};  // Set if sharing was slower than one worker.
  Activity activity = Activity::Train;   // Purpose of the current plan.

  std::string backend(std::span<const Candidate> workers) const;
  std::string backend(const Plan& plan) const { return backends.of(plan.workers()); }

  double bytes(Encoding encoding) const;  // of an exchange
  Encoding lossless() const;              // The smallest such encoding of the gradients.
  Encoding gradient_encoding(std::span<const Candidate> workers) const;  // of their shared steps
  bool is_indivisible() const { return batch.samples < 2 * batch.min_part; }
};

// Returns the parts that both the script and the rule allow.
sync::Batching batching_of(const protocol::Enroll& script, const protocol::PartRule& rule);

// Returns the seconds of a whole batch on the fastest candidate, or null if nobody is measured.
std::optional<double> seconds_alone(const PlannerInput& input,
                                    std::span<const Candidate> candidates);

// Returns the seconds of one exchange as the links suggest them, without the correction.
double exchange_seconds(const PlannerInput& input, std::span<const Candidate> workers,
                        Encoding encoding);

}  // namespace paceline::lockstep
