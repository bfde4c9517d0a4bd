#pragma once

#include <algorithm>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/exit_code.h"
#include "paceline/base/ids.h"
#include "paceline/base/time.h"
#include "paceline/core/saved_progress.h"
#include "paceline/protocol/messages.h"

namespace paceline::core {

enum class Phase : std::uint8_t { Starting, Training, Finishing, Done };

// How the run learned that it had lost a process.
enum class FailureCause : std::uint8_t {
  Signal,      // A signal killed the process.
  Exit,        // The process exited.
  Connection,  // Its link broke.
  Silence,     // It stopped answering.
  Late,        // It did not join in time.
  Error,       // It reported that it cannot go on.
  Hang,        // Its script made no progress.
  Memory,      // It ran out of memory.
  Outlier,     // It kept sending gradients that cannot be right.
};

// What an alert is about.
enum class AlertKind : std::uint8_t { Difference, Outlier, Drift, Hang, Memory, Divergence };

// These functions return the words that users see in JSON, such as "training" and "signal".
std::string_view to_string(Phase phase);
std::string_view to_string(FailureCause cause);
std::string_view to_string(AlertKind kind);

// An Alert records something about a worker that the user must know, although the run goes on.
struct Alert {
  AlertKind kind = AlertKind::Difference;
  WorkerId worker;
  std::string text;      // What is wrong, and on which machine.
  Time at{};             // since the first release
  std::string fix = {};  // What to do, or empty.
  bool operator==(const Alert&) const = default;
};

// A Failure records a process that the run has lost, whether or not the run went on.
struct Failure {
  NodeId node;
  FailureCause cause = FailureCause::Error;
  int signal = 0;     // 0 if none is known.
  int exit_code = 0;  // 0 if none is known.
  std::string text;   // Description for people.
  Time at{};          // since the first release
  Step at_step = 0;   // Steps that a worker had done, over all its incarnations.
  bool operator==(const Failure&) const = default;
};

// A Contribution counts what one worker has added to the model.
struct Contribution {
  std::uint64_t pushes = 0;  // applied
  std::uint64_t samples = 0;
  Time until{};  // Time at which its last push was applied, dropped or cancelled.
  bool operator==(const Contribution&) const = default;
};

// Totals over the stalls in which the run has gone on without one worker.
struct Lateness {
  std::uint64_t stalls = 0;
  Duration away{};                   // Sum of Stall::away.
  Duration cost{};                   // Sum of Stall::cost.
  std::uint64_t replayed_steps = 0;  // Steps that it has made from missed means.
  std::uint64_t copies = 0;          // Replicas that it has loaded to catch up.
  std::uint64_t stood_in = 0;        // Stalls of other workers in which it has taken over.
  bool operator==(const Lateness&) const = default;
};

// The link between a worker and the servers or the coordinator, on another host.
struct LinkStats {
  double round_trip = 0;        // seconds
  double bytes_per_second = 0;  // Bandwidth of the slower direction.
  bool operator==(const LinkStats&) const = default;
};

std::string to_string(const LinkStats& link);  // "80 ms round trip and 100 Mbit/s"

// On the parameter server, a worker needs `exchange + batch * (fixed + (1 - fixed) * x)` seconds
// for the share x of a batch.
struct StepCost {
  double batch = 0;                  // Seconds of a whole pass. 0 means unknown.
  std::optional<double> fixed = {};  // From 0 to 1. Null until the worker has had two sizes.
  double exchange = 0;               // Seconds outside the pass, for the pull and the push.
  bool operator==(const StepCost&) const = default;
};

struct WorkerStats {
  enum class State : std::uint8_t { Out, Waiting, Computing, Done, Idle, Late, CatchingUp };
  State state = State::Out;
  std::uint64_t steps = 0;  // Complete pushes, over all incarnations.
  Duration waited{};        // from a push's completion to the release that follows
  float loss = 0;           // Loss of its last step.
  Duration compute{};       // Duration of its last step.
  Duration busy{};          // Total duration of its reported steps.
  std::uint64_t share = 0;  // Its positions in a batch, in lockstep.
  Contribution applied;
  Contribution supplied;     // `applied` when the samples ran out, with at least one push.
  std::string machine = {};  // Name of its host. Empty until the worker joins.
  std::uint64_t limit = 0;   // Maximum samples in its memory at once. 0 means unknown.
  Lateness late = {};
  std::uint64_t pushed_bytes = 0;      // Its part of ByteCounts::pushed.
  protocol::ScriptTiming timing = {};  // The main script's latest report, under a policy.
  StepCost cost = {};
  std::optional<LinkStats> link = {};  // Null within one host, or if nobody has measured it.
  bool operator==(const WorkerStats&) const = default;
};

// The run skips samples if two workers failed on them, or if their gradient was not finite.
struct Skipped {
  std::uint64_t begin = 0;  // position in the run's stream
  std::uint64_t count = 0;
  WorkerId worker;  // The worker that tried last, in `step`.
  Step step = 0;
  std::string why;
  bool operator==(const Skipped&) const = default;
};

struct EvaluationStats {
  Time at{};  // Time from the first release until the version was applied.
  Version version = 0;
  std::uint64_t samples = 0;
  std::optional<double> accuracy = {};
  std::optional<double> loss = {};
  // Samples at which the evaluation before was due. A busy evaluator may have skipped it.
  std::uint64_t previous_due = 0;
  // See EvaluationResult. In RunStats only the newest evaluation has it, because it may be long.
  std::vector<double> recall = {};
  bool operator==(const EvaluationStats&) const = default;
};

// Samples that the run leased again after it had lost a process of each role. Their update had not
// been applied, or was lost with a server.
struct TrainedAgain {
  std::uint64_t worker = 0;
  std::uint64_t coordinator = 0;
  std::uint64_t server = 0;
  std::uint64_t all() const { return worker + coordinator + server; }
  bool operator==(const TrainedAgain&) const = default;
};

// Counts of positions of the run's stream. For a script, a position is a batch.
struct SampleCounts {
  std::uint64_t budget = 0;
  std::uint64_t applied = 0;
  std::uint64_t before = 0;  // Part of `applied` that came with the resumed checkpoint.
  std::uint64_t leased = 0;  // Held by workers now.
  std::uint64_t skipped = 0;
  TrainedAgain again = {};
  std::uint64_t leases_lost = 0;
  bool operator==(const SampleCounts&) const = default;
};

// A reason why the result is not that of the script alone.
struct Difference {
  std::string kind;
  std::string text;
  bool operator==(const Difference&) const = default;
};

// Returns true for random draws, batch norm, rounding and overflows, which differ in all
// data-parallel training.
bool is_statistical(const Difference& difference);
// A list of reasons is bounded, and keeps the first reason of each kind. Returns true for that one.
bool add_reason(std::vector<Difference>& reasons, Difference reason);

struct AuditStats {
  std::uint64_t passed = 0;
  std::uint64_t failed = 0;
  std::optional<protocol::Range> shared = {};  // Shared steps since the last audit with a result.
  std::string warning = {};                    // Why the last audit has no result, or empty.
  double tolerance = 0;  // Largest relative error that a passed audit would have accepted.
  bool operator==(const AuditStats&) const = default;
};

struct PushStats {
  std::uint64_t applied = 0;
  std::uint64_t dropped = 0;
  std::uint64_t repeated = 0;
  std::uint64_t failed = 0;     // Pushes without a gradient, or with one that was not finite.
  std::uint64_t cancelled = 0;  // Releases whose pushes the run no longer waits for.
  std::uint64_t barriers = 0;   // Decisions of the policy that apply more than one push.
  std::map<std::uint64_t, std::uint64_t> staleness = {};  // versions -> pushes
  // Largest lead of a worker over the slowest one right after a push, in steps.
  std::uint64_t clock_gap_max = 0;
  std::vector<Difference> differences = {};  // Why the updates are not the steps of one machine.
  std::vector<Difference> unchecked = {};    // Possible differences that a script has reported.
  AuditStats audits = {};                    // Those that the scripts have made alone.
  protocol::AuditResult audit_result = protocol::AuditResult::None;
  bool operator==(const PushStats&) const = default;
};

struct ByteCounts {
  std::uint64_t pushed = 0;
  std::uint64_t pulled = 0;
  std::uint64_t plain = 0;  // Size of the same pushes and pulls in float32, without a code.
  Compression compression = Compression::Float32;  // The parameter server's choice for slow links.
  std::string compression_reason = {};  // One sentence. Empty if the run had nothing to choose.
  std::string advice = {};              // Which compression would make the run faster, or empty.
  bool operator==(const ByteCounts&) const = default;
};

struct CheckpointStats {
  std::uint64_t written = 0;  // Checkpoints written during training.
  std::string problem = {};   // Why the last one was not written, or empty.
  SavedProgress newest = {};  // The newest ones that this coordinator has read or written.
  // Set while the coordinator waits for another machine's checkpoint beyond this progress.
  std::optional<SavedProgress> awaits_beyond = {};
  bool operator==(const CheckpointStats&) const = default;
};

struct LayerStats {
  std::string name;
  TensorShape shape;
  std::uint32_t rank = 0;    // 0: the layer is sent uncompressed.
  std::uint64_t floats = 0;  // Size of one gradient at that rank.
  bool operator==(const LayerStats&) const = default;
};

// Gives the floats that are sent for a matrix of this rank, or null if it is sent uncompressed.
using LowRankSize = std::function<std::optional<std::uint64_t>(const TensorShape&, std::uint32_t)>;
// Returns the largest matrices among the tensors that have an entry in `ranks`.
std::vector<LayerStats> largest_layers(std::span<const Tensor> tensors,
                                       std::span<const std::uint32_t> ranks,
                                       const LowRankSize& size_at);

struct ModelStats {
  std::uint64_t parameter_count = 0;    // floats
  std::optional<Version> saved = {};    // Version of the saved model.
  std::string sha256 = {};              // Hash of the saved parameters. Empty until they are saved.
  std::vector<LayerStats> layers = {};  // Empty without a low-rank code.
  // First and highest value of RunStats::train_loss on the parameter server.
  std::optional<double> first_loss = {};
  double peak_loss = 0;
  std::uint64_t max_shards = 0;    // Number of pieces into which it can be cut. 0 means unknown.
  bool has_stopped_early = false;  // Training has ended because the test loss stopped falling.
  std::uint64_t table_floats = 0;  // The part of `parameter_count` that is sent as rows.
  std::string optimizer_problem = {};  // The last rollback of the optimizer state, or empty.
  protocol::DataSet data_set = {};     // A script's partitioned training set (ADR 33).
  bool operator==(const ModelStats&) const = default;
};

// A partition of the training set.
struct PartitionStats {
  static constexpr std::size_t kMaxListed = 8;
  std::string name;  // Printable, and unique in the run.
  std::uint64_t samples = 0;
  std::uint32_t copies = 0;  // Hosts that hold it, and have a worker in the run.
  // One worker for each of these hosts, up to kMaxListed. The hosts that compute it come first.
  std::vector<WorkerId> holders = {};
  std::vector<WorkerId> computed_by = {};  // The start of `holders`.
  bool operator==(const PartitionStats&) const = default;
};

// A worker was late, and the run has gone on without it.
struct Stall {
  WorkerId worker;
  Time at{};  // Time from the run's first step until the others began to wait.
  std::uint64_t step = 0;
  std::vector<WorkerId> substitutes = {};  // The workers that took over, 16 at most.
  Duration cost{};                         // Their wait, and their aborted step.
  std::optional<Duration> away = {};       // Time from `at` until its script was back.
  bool operator==(const Stall&) const = default;
};

// The times from which the run computes its speed-up, in seconds.
struct RunTimes {
  double run = 0;  // From the main script's request for its first batch until the last step.
  std::uint64_t steps = 0;  // Steps that the other fields cover, without those of a checkpoint.
  double alone = 0;         // Time of the fastest worker alone.
  double ideal = 0;         // `alone`, divided among the workers by their speeds.
  // Estimates of why `run` exceeds `ideal`. The rest is waiting.
  double start = 0;  // The part of `run` before the first step.
  double exchange = 0;
  bool operator==(const RunTimes&) const = default;
};

// How a run in lockstep trains, and what that gains.
struct LockstepStats {
  protocol::Mode mode = protocol::Mode::Alone;
  std::string reason = {};  // One sentence on what the run has chosen, and why.
  // Estimated speed-up over the fastest worker alone, or null before any step. It is an upper
  // bound for the speed-up of learning if there are `differences`.
  std::optional<double> speedup = {};
  std::uint64_t global_batch = 0;    // Positions in a batch.
  std::uint64_t samples = 0;         // Samples in a batch, or 0 if the script does not say.
  std::uint64_t backlog = 0;         // Positions of earlier steps that are not trained yet.
  std::uint64_t repeated_steps = 0;  // Steps that the coordinator has aborted.
  std::vector<Stall> stalls = {};    // The newest 64. WorkerStats::late counts all.
  std::vector<Difference> differences = {};
  std::vector<Difference> unchecked = {};  // Possible differences that no check has decided.
  RunTimes times = {};
  protocol::PartRule rule = {};
  AuditStats audits = {};
  bool has_sliced = false;  // A worker has had less than one of the script's batches.
  std::uint64_t collective_exchanges = 0;  // Committed all-reduces of torch.distributed.
  bool operator==(const LockstepStats&) const = default;
};

// The coordinator reports these statistics during a run and at its end.
struct RunStats {
  std::uint64_t local_steps = 1;  // between two merges, on average
  std::string start;  // Starting point of the first worker's script (protocol::Join::start).
  Phase phase = Phase::Starting;
  std::string failure;  // Why the run has failed, or empty.
  bool training = false;
  Time started{};       // Time of the first release.
  Time last_applied{};  // Time of the last update, where the summary's `seconds` end.
  // The last update before the samples ran out. After it some workers have nothing to do.
  Time supplied_until{};
  Time now{};
  Version version = 0;
  std::uint32_t batches_per_step = 1;  // Of a C++ model. Partitioned data has several.
  SampleCounts samples;
  std::optional<LockstepStats> lockstep;  // Null under a policy.
  PushStats pushes;
  ByteCounts bytes;
  CheckpointStats checkpoints;
  ModelStats model;
  double lr = 0;
  double train_loss = 0;  // A running mean of the workers' losses.
  std::vector<WorkerStats> workers;
  std::vector<PartitionStats> partitions;  // Empty unless the hosts share partitioned data.
  std::vector<Duration> server_silence;    // [servers]
  std::vector<Failure> failures;
  std::vector<Difference> edits;  // Changes of the script at each resume (agreement.h). Bounded.
  std::vector<Alert> alerts;      // Bounded.
  std::vector<Skipped> skipped;   // Bounded. samples.skipped counts all.
  std::vector<EvaluationStats> evaluations;
  std::optional<Time> target_reached;  // Time of the first version that reached the target.
  bool operator==(const RunStats&) const = default;
};

// Returns the smallest v such that at least `share` of the pushes have a staleness of at most v.
// Returns 0 if there are no pushes.
std::uint64_t quantile(const std::map<std::uint64_t, std::uint64_t>& histogram, double share);

// Returns false if a script's data is partitioned, and no machine holds all of it.
bool could_train_alone(const RunStats& stats);

// A duration that a peer has reported. The limit of 13 days keeps all sums within range.
inline Duration duration_of(std::uint64_t nanoseconds) {
  return Duration{std::min(nanoseconds, std::uint64_t{1} << 50U)};
}

}  // namespace paceline::core
