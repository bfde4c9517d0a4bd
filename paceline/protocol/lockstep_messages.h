#pragma once

#include <compare>
#include <cstdint>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "paceline/base/ids.h"
#include "paceline/base/tensor.h"
#include "paceline/protocol/common_messages.h"

// These are the messages of the lockstep engine. Every worker holds the whole model and its
// optimizer. The replicas stay equal only if all workers apply the same mean, even when one of them
// dies during an exchange. So a mean counts only after the coordinator has committed it. A round
// with one synchronous step takes these messages:
//
//   Assign  coordinator -> workers   each worker's samples
//   Bucket  workers -> aggregators   the gradient. The coordinator may be the only aggregator
//   Mean    aggregators -> workers   the weighted mean
//   Commit  coordinator -> workers   the mean is complete
//   Report  workers -> coordinator   the replica's position, and the times for the next plan
//
// The other messages let workers join, audit the script, change a round that stalls, and bring a
// late worker up to date. messages.h says how to add a message.
namespace paceline::protocol {

// Messages name samples by their positions in the order in which the script alone would train them.
// One optimizer step, or accumulation window, has `global_batch` positions, usually one for each
// sample. For example, with a global batch of 32, step 2 has the positions 64 to 95. A worker that
// is three times as fast as the other one may get 64 to 87 as its part.

// Which training a replica (weights and optimizer state) has seen.
struct Position {
  std::uint64_t step = 0;      // The script's next step.
  std::uint64_t epoch = 0;     // Epoch of the script's loop.
  std::vector<Range> trained;  // Sorted. Other positions before `step` are in the backlog.
  bool is_exact = true;        // Each step so far had its own window, and all of it.
  // Two replicas with the same id have the same weights, or the same optimizer state.
  std::uint64_t weights = 0;
  std::uint64_t optimizer = 0;
  bool operator==(const Position&) const = default;
};

// A phase is a part of a script in which the same tensors train (ADR 21). The run's steps go on
// from phase to phase.
struct ScriptPhase {
  std::uint64_t training = 0;    // Number of the script's earlier trainings, such as folds.
  std::uint64_t growth = 0;      // Tensors that this training has added since its start.
  std::uint64_t first_step = 0;  // The run's step at the start of this training.
  std::uint64_t step = 0;        // With `epoch`, the start of the phase.
  std::uint64_t epoch = 0;
  // After this training, the script waits in case the main script begins another one
  // (ScriptLoop::linger).
  bool lingers = false;

  auto order() const { return std::pair(training, growth); }
  bool is_first() const { return training == 0 && growth == 0; }
  bool operator==(const ScriptPhase&) const = default;
};

// What an Audit can do with a script.
struct Auditing {
  bool is_possible = false;       // The run chooses the script's samples, and holds its optimizer.
  bool can_add_dry_runs = false;  // A framework's adapter can run further accumulation windows.
  bool may_count = false;         // The script's own loop may depend on its position.
  bool has_sub_batches = false;   // This worker cannot compute one of the script's batches at once.
  bool has_private_samples = false;  // No seed gives two workers the same augmentation.
  bool operator==(const Auditing&) const = default;
};

// A worker describes its script. This is its first message on each link.
struct Enroll {
  std::uint64_t process_id = 0;
  std::vector<Tensor> tensors;
  std::string untrained;  // As in Join.
  std::uint64_t global_batch = 1;
  std::uint64_t min_part = 1;     // In positions. If `grain`, no part slices a batch.
  std::uint64_t grain = 1;        // Positions in a micro-batch. Parts are multiples if possible.
  std::uint64_t capacity = 1;     // Maximum positions that the worker computes in one step.
  std::uint64_t epoch_steps = 0;  // 0 if the script draws its own data.
  std::uint64_t last_step = 0;    // Step at which the script ends, or 0 if it does not say.
  std::uint64_t samples = 0;      // Samples in a window, or 0 if unknown.
  bool must_split = false;        // The script asks for sliced batches.
  bool scales_loss = false;  // The script has a GradScaler, so its gradients overflow at times.
  Profile profile = {};
  bool can_accumulate = false;  // It can compute more than `capacity`, in several iterations.
  // The script's batches as JSON, for workers that join later. Only scripts read it.
  std::string batching = {};
  // Positions in a batch of the script that the run may slice, or 0.
  std::uint64_t checked_batch = 0;
  double bf16_share = 0;  // Share of the trained weights that have 16 bits.
  ScriptPhase phase = {};
  Auditing auditing = {};
  bool operator==(const Enroll&) const = default;
};

// The coordinator measures a link. The worker sends the message and its payload back.
struct Probe {
  std::uint64_t number = 0;
  bool operator==(const Probe&) const = default;
};

// How the workers of a round train together.
enum class Mode : std::uint8_t {
  Alone,        // One worker trains whole batches, and nothing is sent.
  Synchronous,  // The workers add their gradients after each backward pass.
  Local,        // Each worker makes every step on its part. A merge follows each round.
};

// A worker computes these positions in that step.
struct Part {
  std::uint64_t step = 0;
  Range range;
  bool operator==(const Part&) const = default;
};

// A round spreads its vectors over aggregators like this. A vector consists of stripes, and each
// stripe has one bucket for each slice. Without slices the coordinator averages the whole vector.
//
// For example, `slices` = {2, 1} with 4 stripes gives 8 buckets. The first aggregator owns buckets
// 0, 2, 4 and 6, which are two thirds of the vector.
struct Slicing {
  std::vector<std::uint32_t> slices = {};  // Relative sizes of a stripe's buckets.
  std::uint32_t stripes = 1;
  std::uint32_t window = 1;  // Maximum number of stripes whose means a worker awaits at once.
  bool operator==(const Slicing&) const = default;
};

// How the vectors of a round are sent, in both directions.
struct Encoding {
  Compression compression = Compression::Float32;
  double bits = 0;        // Target of Compression::Sparse, for each float.
  double final_bits = 0;  // Replaces fewer bits if a script leaves its loop.
  bool operator==(const Encoding&) const = default;
};

// Describes the payload of one bucket of a vector.
struct BucketFormat {
  std::uint64_t begin = 0;
  std::uint32_t floats = 0;
  std::uint32_t lossless = 0;  // The first floats are header and buffers, which must stay exact.
  Compression compression = Compression::Float32;
  std::uint8_t depth = 1;  // With Sparse, the other floats are whole tiles (compression/sparse.h).
  auto operator<=>(const BucketFormat&) const = default;
};

// A route says who takes part in the exchanges of a round. Each change is a new attempt.
struct Route {
  std::uint32_t attempt = 0;
  std::uint32_t workers = 1;        // Number of workers that send their vectors.
  std::vector<NodeId> owners = {};  // [slices] Each is an aggregator or the coordinator.
  std::uint64_t group = 0;          // Id of the group that all-reduces the gradients, or 0.
  bool operator==(const Route&) const = default;
};

// The coordinator invites a worker to a process group of torch.distributed. The worker leaves any
// other group. The next five messages follow the group to its end.
struct Invitation {
  std::uint64_t id = 0;
  std::uint32_t rank = 0;
  std::uint32_t size = 0;
  std::string backend = {};
  bool is_local = false;  // The members listen only on loopback.
  bool operator==(const Invitation&) const = default;
};

// Rank 0 says where the group's store listens. The coordinator passes this on to the other members.
struct GroupStore {
  std::uint64_t id = 0;
  std::vector<std::string> hosts = {};  // IP addresses, the most likely one first.
  std::uint32_t port = 0;
  bool operator==(const GroupStore&) const = default;
};

// A member has passed a test all-reduce.
struct GroupFormed {
  std::uint64_t id = 0;
  bool operator==(const GroupFormed&) const = default;
};

// A member's backend has failed. The coordinator ends the group, and pauses before the next one.
struct GroupFailed {
  std::uint64_t id = 0;
  std::string problem = {};
  bool operator==(const GroupFailed&) const = default;
};

// A member cannot use the group, because its last all-reduce was never committed. The coordinator
// ends the group, and may form the next one at once.
struct GroupBusy {
  std::uint64_t id = 0;
  bool operator==(const GroupBusy&) const = default;
};

// The coordinator tells a member that its group has ended.
struct LeaveGroup {
  bool operator==(const LeaveGroup&) const = default;
};

// What the run has learned about the parts of the script's batches.
struct PartRule {
  std::uint64_t multiple = 1;  // Each part is a multiple of this.
  AuditResult audit_result = AuditResult::None;
  bool exchanges_each_batch = false;  // Each micro-batch of a window needs its own weights.
  std::uint64_t min_part = 1;         // In positions. It applies if above Enroll::min_part.
  bool operator==(const PartRule&) const = default;
};

// A worker's share of an audit. The worker computes parts of the audited batch without training on
// them, and sends a Sketch for each (paceline/audit). It switches random draws and batch norm
// off for them. Orders with the same `number` use the same batch: the one at which the first of
// them arrived. A script's own loop also keeps the weights of that moment.
struct Audit {
  struct Task {
    std::uint32_t index = 0;
    Range range;  // Positions in the window.
    // Only controls use the next fields (audit/comparison.h).
    std::uint8_t swaps = 0;  // Bit 0 replaces the first third of the samples, and bit 1 the second.
    double dither = 0;       // Largest relative change of each matrix product.
    bool operator==(const Task&) const = default;
  };
  std::uint64_t number = 0;  // Audits count from 1, so 0 means none.
  std::vector<Task> tasks = {};
  bool operator==(const Audit&) const = default;
};

// The coordinator gives a share of an audit to a worker that has no round.
struct BackgroundAudit {
  Audit audit = {};
  PartRule rule = {};
  bool operator==(const BackgroundAudit&) const = default;
};

// The coordinator lets a worker without a round compute tasks that warm it up and show its speed.
struct Calibrate {
  std::vector<Audit::Task> tasks = {};
  PartRule rule = {};
  bool operator==(const Calibrate&) const = default;
};

// A worker has computed a task of Calibrate.
struct Calibrated {
  std::uint32_t task = 0;
  std::uint64_t nanoseconds = 0;  // 0 if the batch was too short for the task.
  bool operator==(const Calibrated&) const = default;
};

// A sketch has this number of floats for each group of tensors.
inline constexpr std::size_t kSketchColumns = 8;

// A worker has computed a task of an Audit.
struct Sketch {
  struct Entry {
    double weight = 0;  // As in Bucket.
    std::vector<float> gradient;
    std::vector<float> buffers = {};
    bool operator==(const Entry&) const = default;
  };
  std::uint64_t audit = 0;
  std::uint32_t task = 0;
  std::vector<Entry> entries = {};  // One for each exchange that the window would have had.
  double tolerance = 0;             // Relative error of rounding that no layer has amplified.
  std::uint64_t draws = 0;          // Hash of the random generators after the pass.
  std::uint64_t nanoseconds = 0;
  double roundoff = 0;  // Unit roundoff of the pass's coarsest arithmetic, or 0 from float32 on.
  std::uint64_t shapes = 0;  // Hash of the sizes of the layers' inputs.
  bool operator==(const Sketch&) const = default;
};

// What a round does with gradients that are infinite or NaN.
struct Overflow {
  bool is_allowed = false;  // This worker may have a few of them in a row.
  bool has_scaler = false;  // Some worker has a GradScaler, so all workers skip such a mean.
  bool operator==(const Overflow&) const = default;
};

// An earlier round that a late worker repeats. Its means and commits follow the Assign at once.
struct Replay {
  std::uint64_t round = 0;
  std::uint32_t exchanges = 0;
  bool operator==(const Replay&) const = default;
};

// The coordinator gives a worker its next round. Rounds are numbered upwards, over all terms.
struct Assign {
  std::uint64_t round = 0;
  Mode mode = Mode::Alone;
  std::uint64_t step = 0;  // First step of the round.
  std::uint64_t steps = 1;
  bool is_extra = false;      // Its one step trains the backlog, and does not count as a step.
  std::vector<Part> parts;    // Sorted by step.
  std::vector<Range> covers;  // Positions that all workers together compute.
  Encoding encoding = {};
  std::uint64_t epoch = 0;  // Only a script whose loop is in this epoch may train the round.
  // Largest norm of a gradient that the worker applies in a step without an exchange.
  std::optional<double> limit = {};
  Overflow overflow = {};
  Slicing slicing = {};
  Route route = {};
  bool forwards_means = false;  // The worker passes each mean on to the coordinator's journal.
  std::optional<Replay> replay = {};
  PartRule rule = {};
  Audit audit = {};
  std::uint64_t merge_weight = 0;  // With 0, the worker's change weighs as much as its parts.
  bool operator==(const Assign&) const = default;
};

// An exchange averages one vector over the workers of a round. A step with several backward passes
// has several exchanges.
struct ExchangeId {
  std::uint64_t round = 0;
  std::uint32_t index = 0;
  auto operator<=>(const ExchangeId&) const = default;
};

// What a script has skipped, for example with `if loss.isnan(): continue`. Each script sees only
// its part of the batch, so the scripts may decide differently, and the run must notice that.
struct Skips {
  bool backward = false;     // The present pass has had no backward pass.
  bool update = false;       // The last step has had no update.
  std::uint8_t earlier = 0;  // Hash of the step's earlier passes without one, below 128.
  auto operator<=>(const Skips&) const = default;
};

// How well a worker knows the number of seeds in its flags.
enum class Certainty : std::uint8_t { None, Counted, Known };

// A script sends these flags with each vector, so that all scripts of a step decide alike. Their
// size on the wire is constant.
struct StepFlags {
  Skips skips = {};
  bool vetoes_repeat = false;             // The script cannot repeat the step if the skips differ.
  bool needs_resend = false;              // The gradient needs one more exchange than usual.
  Certainty certainty = Certainty::None;  // Of `seeds`.
  double seeds = 0;  // Number of seeds that other loaders have drawn. It decides the next shuffle.
  double schedule_priority = 0;  // The highest one wins. With 0 the script has no such value.
  double schedule_value = 0;     // A learning rate, or the sum of what the schedulers have got.
  bool operator==(const StepFlags&) const = default;
};

// The reduction of the step flags of all workers (lockstep/step_flags.h).
struct ReducedFlags {
  StepFlags result = {};
  bool skips_differ = false;  // The result has no skips then.
  bool operator==(const ReducedFlags&) const = default;
};

// A worker sends one bucket of its vector to the bucket's owner, as the payload. With a weight of 0
// there is no payload. The message says all that the owner must know.
struct Bucket {
  ExchangeId exchange;
  std::uint32_t index = 0;
  double weight = 0;          // Samples or tokens that the vector stands for.
  std::uint64_t steps = 0;    // The worker's steps in the round, including the current one.
  double norm = 0;            // In the last bucket, the vector's norm without header and buffers.
  std::uint32_t attempt = 0;  // From the route, like the next field.
  std::uint32_t workers = 1;
  BucketFormat format = {};
  bool forbids_abort = false;   // The worker cannot abort its step.
  std::uint64_t base = 0;       // In a merge, the id of the weights from which the change counts.
  std::uint64_t committed = 0;  // Id of the worker's last committed attempt, for error feedback.
  float largest_change = 0;     // In a merge, the largest magnitude among the trained weights.
  StepFlags flags = {};         // Only those of the last bucket count.
  bool is_final = false;        // In a merge, the message has at least Encoding::final_bits.
  bool operator==(const Bucket&) const = default;
};

// The owner of a bucket sends its weighted mean as the payload.
struct Mean {
  ExchangeId exchange;
  std::uint32_t index = 0;
  std::uint32_t attempt = 0;
  bool operator==(const Mean&) const = default;
};

// The coordinator does not see the last bucket of a spread vector. So the worker sends it these
// fields of that bucket, as soon as the vector is complete.
struct Offer {
  ExchangeId exchange;
  double weight = 0;
  std::uint64_t steps = 0;
  double norm = 0;
  bool forbids_abort = false;
  std::uint64_t base = 0;
  float largest_change = 0;
  StepFlags flags = {};
  bool is_final = false;
  bool operator==(const Offer&) const = default;
};

inline Offer offer_of(const Bucket& last) {
  return {last.exchange, last.weight,         last.steps, last.norm,    last.forbids_abort,
          last.base,     last.largest_change, last.flags, last.is_final};
}

// A worker tells the coordinator that it has all means of a spread exchange.
struct Gathered {
  ExchangeId exchange;
  std::uint32_t attempt = 0;
  float largest_mean = 0;  // In a merge, the largest magnitude among the trained weights.
  bool operator==(const Gathered&) const = default;
};

// A worker tells the coordinator that its link to an aggregator has broken, or does not come up.
struct Unreachable {
  NodeId aggregator;
  bool operator==(const Unreachable&) const = default;
};

// The coordinator changes the route of a round. The worker sends its open exchange again.
struct Reroute {
  std::uint64_t round = 0;
  Route route;
  bool operator==(const Reroute&) const = default;
};

// The coordinator says that the mean of the latest attempt is complete.
struct Commit {
  ExchangeId exchange;
  double weight = 0;                     // The sum of the weights in the mean.
  std::vector<Range> missing;            // Positions of the round that the mean lacks.
  std::uint64_t spread_nanoseconds = 0;  // Time since the last Offer. No role reads it.
  ReducedFlags reduced_flags = {};
  std::uint32_t final_count = 0;  // Number of workers with Bucket::is_final.
  bool operator==(const Commit&) const = default;
};

// The coordinator sends one bucket of the mean of a merge that the worker has missed, as the
// payload. It leads from one base to the next (lockstep/worker/merger.h).
struct Merged {
  std::uint64_t from = 0;
  std::uint64_t to = 0;  // 0 before the last bucket.
  BucketFormat format;
  bool operator==(const Merged&) const = default;
};

// The coordinator tells an idle worker to make its weights the base, if they have this id.
struct Rebase {
  std::uint64_t weights = 0;
  bool operator==(const Rebase&) const = default;
};

// The coordinator asks a worker to end this round after the step that it is in.
struct Flush {
  std::uint64_t round = 0;
  bool operator==(const Flush&) const = default;
};

// The coordinator withdraws this round and all later ones from a worker.
struct Abandon {
  std::uint64_t round = 0;
  bool operator==(const Abandon&) const = default;
};

// A worker tells the coordinator that its script has begun this round.
struct Begun {
  std::uint64_t round = 0;
  bool operator==(const Begun&) const = default;
};

// The coordinator asks a worker to report when its script wants work again, for example after the
// run has gone on without it. The call counts as an empty round, which that report releases.
struct RollCall {
  std::uint64_t round = 0;
  bool operator==(const RollCall&) const = default;
};

// A worker tells the coordinator what it has found out about its script, again on each new link.
struct Finding {
  enum class Effect : std::uint8_t {
    Note,        // The run shows the text once.
    Waits,       // No step may be repeated or missed, so the run waits for late workers.
    Difference,  // The result is not that of the script alone.
    Multiple,    // A part must be a multiple of `number` positions. The run shows the text once.
    NoMerges,    // Merges would harm the script, so no hint recommends them.
    Unchecked,   // The result may differ from that of the script alone, and no check can tell.
    Sliced,      // The worker has trained less than one of the script's batches at once.
    EachBatch,   // The script needs PartRule::exchanges_each_batch.
    MinPart,     // A part must have at least `number` positions.
    NoServers,   // The parameter server would refuse the script, so no hint may recommend it.
  };
  Effect effect = Effect::Note;
  std::string kind;  // A word for programs, such as "loop_counter".
  std::string text;  // What has happened, and which line would help.
  std::uint64_t number = 0;
  bool operator==(const Finding&) const = default;
};

// A worker reports between two steps, when it is done with a round or its script has moved on.
struct Report {
  std::uint64_t finished = 0;  // Last round that it has completed.
  std::uint64_t released = 0;  // Round up to which all are completed or abandoned.
  Position position;
  std::uint64_t epoch = 0;  // Epoch of the script's loop.
  std::uint64_t until = 0;  // Step before which the loop ends.
  bool has_ended = false;   // The script makes no more steps, but can still give its replica.
  bool is_valid = true;     // The script has neither failed nor changed its model since.
  // Positions and duration of a usual step of the finished round, without waiting. Both are 0 if
  // the round had only a step that may be short.
  std::uint64_t positions = 0;
  std::uint64_t step_nanoseconds = 0;
  std::uint64_t exchange_nanoseconds = 0;  // From its last bucket to the Commit.
  std::vector<float> sample = {};  // A few weights, which show whether replicas drift apart.
  double norm = 0;                 // The largest norm of a gradient in the finished round.
  // Norm of a gradient beyond Assign::limit, for which the worker has abandoned its rounds.
  std::optional<double> refused_norm = {};
  std::uint64_t round_nanoseconds = 0;  // Duration of all steps of the round, without waiting.
  // Time in which the script has copied and encoded for the round. It is not part of a step.
  std::uint64_t overhead_nanoseconds = 0;
  std::uint64_t base = 0;       // Id of the worker's base for merges, or 0.
  std::uint64_t sync_step = 0;  // Next step before which the script validates or saves, or 0.
  bool operator==(const Report&) const = default;
};

// The coordinator tells a waiting worker that it gets no more steps in its epoch.
struct EpochOver {
  std::uint64_t epoch = 0;      // Copy of Report::epoch.
  std::uint64_t until = 0;      // Copy of Report::until.
  std::uint64_t run_epoch = 0;  // If the run is in a later epoch, the worker's replica is old.
  bool operator==(const EpochOver&) const = default;
};

// The coordinator asks a worker for its replica, at the end of the step that it is in.
struct FetchReplica {
  enum class Kind : std::uint8_t {
    Whole,
    Backup,  // The backup instead, at once.
    Brief,   // Only the essential bytes of the state.
    Result,  // The model and the essential bytes.
  };
  std::uint64_t number = 0;
  Kind kind = Kind::Whole;
  std::uint64_t window_bytes = 0;  // Window of the transfer.
  bool operator==(const FetchReplica&) const = default;
};
// A replica follows in chunks with this number: the flat model, then the script's opaque state.
struct ReplicaOffer {
  std::uint64_t number = 0;
  Position position;
  std::uint64_t state_bytes = 0;
  // The round in which the receiver loads the replica. Without one, the receiver only stores it.
  std::optional<std::uint64_t> load_round = {};
  std::uint64_t essential_bytes = 0;  // As in lockstep::Replica, like the next field.
  std::uint64_t base = 0;
  bool has_model = true;  // Otherwise the worker has it already, as its base.
  bool operator==(const ReplicaOffer&) const = default;
};
// A backup is a replica that a worker keeps without loading it, in case the hosts that train are
// lost. The worker tells the coordinator which backup it has, if any.
struct Backup {
  std::optional<Position> position;
  bool operator==(const Backup&) const = default;
};
// The coordinator tells a worker to drop its backup. The worker answers with an empty Backup.
struct DropBackup {
  bool operator==(const DropBackup&) const = default;
};

// The payload has what the main script's framework has decided, such as its best model. The
// coordinator passes it on to all workers, which keep it in their replicas. Only scripts read it.
struct Decisions {
  bool operator==(const Decisions&) const = default;
};

// The payload lets scripts share the batches of an evaluation. The coordinator passes it from the
// main worker to the other workers of synchronous steps, and back. It may get lost. Only scripts
// read it.
struct SharedEvaluation {
  bool operator==(const SharedEvaluation&) const = default;
};
inline constexpr std::size_t kMaxEvaluationBytes = 4U << 20U;

}  // namespace paceline::protocol
