#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "paceline/base/ids.h"
#include "paceline/base/optimizer_config.h"
#include "paceline/base/tensor.h"
#include "paceline/protocol/common_messages.h"

// These are the messages of the parameter server (parameter_server). Each server holds one shard of
// the model. If a server applied each gradient on arrival, a worker that dies while it sends would
// leave the shards at different versions. So a server only holds a gradient, and the coordinator
// decides for all servers. One step takes these messages:
//
//   Lease       coordinator -> worker    the samples of the step
//   Parameters  servers -> worker        the weights
//   Push        worker -> servers        the gradient
//   Held        servers -> coordinator   the gradient has arrived
//   Decide      coordinator -> servers   which pushes to apply, and who gets weights next
//
// A link may break, so a message may come twice or late. Its incarnation, step or number lets the
// receiver recognise that. messages.h says how to add a message.
namespace paceline::protocol {

// ---- joining a run ----

// Each incarnation of a worker has its own stream of samples, which it uses in order. An index
// counts these samples from 0, and always means the same sample. A SampleStream is a part of such a
// stream. It names samples by their positions in the run's stream, so that no list is sent.
struct SampleStream {
  std::uint64_t first = 0;  // Index at which the ranges begin.
  std::vector<Range> ranges = {};
  bool operator==(const SampleStream&) const = default;
};

using paceline::OptimizerConfig;

// Lets a worker begin its next step on the weights of this one, while this step's push is in flight
// (ADR 38). The other fields tell it how the servers will apply its gradients.
struct Lookahead {
  std::uint64_t max_missing = 0;  // No pass begins while its weights lack more of its own samples.
  double step_size = 1;           // Samples that count as one optimizer step.
  double lr = 0;                  // The learning rate of such a step.
  double behind = 0;              // See PolicyState.
  double speed_share = 1;         // The worker's speed over the sum of all speeds.
  std::vector<OptimizerConfig> optimizers = {};  // [groups]
  bool operator==(const Lookahead&) const = default;
};

// The coordinator gives a worker its next step, and names all samples that the worker has and has
// not pushed. It may send the same step again, with more samples to read ahead.
struct Lease {
  Incarnation incarnation = 0;
  Step step = 0;
  std::uint64_t batch = 1;       // Largest number of samples in one gradient.
  std::uint32_t partitions = 1;  // Batches in one step. Only a gradient code has several.
  SampleStream samples = {};
  bool more = false;  // Other samples are free, so a worker that reads ahead may wait for them.
  std::optional<Coding> coding =
      {};  // The code from this step on, if it may differ from Welcome's.
  std::optional<Lookahead> lookahead = {};
  bool operator==(const Lease&) const = default;
};

// The coordinator's choice of how one step of a worker is encoded (parameter_server/quantization).
struct Quantization {
  CompressionSpec compression = {};
  bool is_synchronous = false;  // All workers share one view, and keep no state for their pushes.
  bool has_exact_push = false;  // The run's code cannot decode a lossy push.
  bool needs_exact = false;     // The worker's script may save or validate these weights.
  std::vector<std::uint32_t> local_servers = {};  // Servers whose links stay float32.
  bool operator==(const Quantization&) const = default;
};

// The servers send the parameters to a recipient after they have applied a decision's updates.
struct Recipient {
  NodeId node;
  Incarnation incarnation = 0;
  Step step = 0;
  Quantization quantization = {};
  std::string fingerprint = {};  // See Join. Empty after the first update.
  bool operator==(const Recipient&) const = default;
};

// A grant records the last parameters that a server sent to a worker or the evaluator.
struct Grant {
  Recipient recipient;
  Version version = 0;      // Version of the parameters.
  bool is_decided = false;  // The coordinator has decided on the push of that step.
  // A later push of the worker was dropped, so its incarnation has ended.
  bool is_over = false;
  bool operator==(const Grant&) const = default;
};

// The state of the guard against stale gradients (ADR 37).
struct GuardState {
  enum class Stage : std::uint8_t {
    Watching,     // The run follows its policy.
    Returning,    // Training has become unstable. No step begins until the open ones have ended.
    Synchronous,  // The servers have returned to the calm weights. No gradient is stale any more.
  };
  Stage stage = Stage::Watching;
  std::uint64_t norms = 0;  // Number of values in the next mean.
  double norm = 0;          // Moving mean of the pushes' norms.
  std::uint64_t losses = 0;
  double loss = 0;
  double evidence = 0;  // Grows while the pushes exceed these means.
  Version calm = 0;     // See Update.
  // The run's applied samples or batches at the calm weights, and at the return to them.
  std::uint64_t calm_at = 0;
  std::uint64_t returned_at = 0;
  bool operator==(const GuardState&) const = default;
};

// A policy has learned this about a run. It does not depend on who the workers are.
struct PolicyState {
  std::uint64_t superstep = 1;  // See sync::Resumed.
  double behind = 0;  // Mean staleness of recent pushes, in supersteps (optim::MeanStaleness).
  GuardState guard = {};
  bool operator==(const PolicyState&) const = default;
};

// The run's progress after a decision. The servers keep it for the next coordinator.
struct RunProgress {
  std::uint64_t samples = 0;  // Number of applied samples.
  std::uint64_t samples_skipped = 0;
  std::vector<Range> settled;  // Applied or skipped positions.
  PolicyState policy = {};
  bool operator==(const RunProgress&) const = default;
};

// The coordinator tells a worker that caches the model the run's progress at `version`. The servers
// send that version to the worker now, so the run can go on from the worker's copy.
struct CommitMarker {
  Version version = 0;
  RunProgress progress;
  bool operator==(const CommitMarker&) const = default;
};

// A server tells the coordinator its address and its state, again after each reconnection. It then
// sends its last decisions, because other servers may lack them. Each process draws its own
// `process_id`, so the coordinator notices a server that has restarted and lost its shard.
struct Register {
  std::uint64_t process_id = 0;
  std::string address;
  // Last decision that the server has carried out. `version` and `progress` are the result.
  std::uint64_t decided = 0;
  Version version = 0;
  RunProgress progress;
  std::vector<Grant> grants = {};  // Sorted by node.
  std::uint64_t generation = 0;    // The server's generation.
  std::uint64_t term = 0;          // Term of the last Lead on this link, or 0 without one.
  Coding coding = {};              // The code with which the server decodes pushes.
  bool has_parameters = false;
  bool operator==(const Register&) const = default;
};

// A coordinator answers a Register of an earlier term with this message. The server registers
// again, and never again obeys a coordinator of an earlier term.
struct Lead {
  std::uint64_t generation = 0;
  std::uint64_t term = 0;
  bool operator==(const Lead&) const = default;
};

// A script's hyperparameters for one parameter group in one step. A scheduler may change them all.
struct Hyperparameters {
  float rate = 0;  // Factor on the update's learning rate. 0 if the script has skipped its step.
  OptimizerConfig optimizer = {};
  // The group's tensors without a gradient, as ascending indices into Join::tensors. The payload
  // has zeros for them. An update leaves a tensor alone if all its pushes name it here.
  std::vector<std::uint32_t> skipped = {};
  bool operator==(const Hyperparameters&) const = default;
};

// A worker was computing this when it lost its coordinator. The next one may let it go on.
struct InFlight {
  Incarnation incarnation = 0;
  Step step = 0;
  SampleStream samples = {};  // Samples from that step on. Empty if the worker was idle.
  bool operator==(const InFlight&) const = default;
};

// A partitioned training set is the concatenation of its partitions (ADR 32). All lists are empty
// if the set has one partition.
struct DataPartitions {
  std::vector<std::uint64_t> sizes = {};  // [partitions] Samples in each one, at least 1.
  std::vector<std::uint32_t> held = {};   // The partitions that a worker can read, ascending.
  std::vector<std::string> names = {};    // [partitions] If empty, their numbers are their names.
  bool operator==(const DataPartitions&) const = default;
};
inline constexpr std::uint32_t kMaxPartitions = 1024;
inline constexpr std::size_t kMaxPartitionName = 200;  // bytes

// One entry of a script's totals, such as the samples of each class.
struct Total {
  std::string name;
  std::string form;  // Type and shape. Only totals of the same form can be added.
  std::vector<double> values;
  bool operator==(const Total&) const = default;
};
using Totals = std::vector<Total>;
inline constexpr std::size_t kMaxTotalValues = 1U << 14U;  // Limit for all entries together.
inline constexpr std::size_t kMaxTotalText = 200;          // Bytes of a name or a form.

// A script with partitioned data states its partitions, long before it joins (ADR 33). The answer
// is DataSet, or Expelled.
struct OwnPartitions {
  std::string machine;        // Name of the script's host.
  DataPartitions partitions;  // Sizes and ascending names of the script's own partitions.
  bool is_named = true;       // Otherwise the one partition has its host's name, and no copies.
  std::vector<Totals> totals = {};  // [own partitions] Empty if the script asks for no totals.
  bool operator==(const OwnPartitions&) const = default;
};
// The whole training set, with the script's own partitions as the held ones. It lists a single
// partition too.
struct DataSet {
  DataPartitions partitions = {};
  Totals totals = {};  // Sums over all partitions, sorted by name.
  bool operator==(const DataSet&) const = default;
};

// A worker or the evaluator asks the coordinator to let it in. The evaluator fills in only the
// first three fields.
struct Join {
  std::uint64_t process_id = 0;       // Random id of the process.
  std::uint64_t attempt = 0;          // Grows each time that the process joins again.
  std::uint64_t parameter_count = 0;  // Floats in the flat parameter vector.
  std::uint64_t dataset_size = 0;     // Positions in an epoch.
  std::vector<Tensor> tensors;        // The parts of the flat vector, in order.
  // Text on how to prepare the model's inputs. That of a wide table exceeds kMaxText.
  std::vector<std::uint8_t> inputs;
  std::uint64_t reads_ahead = 0;  // Samples that the worker loads before it computes them.
  // A hash of the parameters that nobody trains. They are not sent, and must be the same on every
  // worker.
  std::string untrained;
  // The servers' optimizer for each group of parameters. If empty, they use the run's optimizer.
  std::vector<OptimizerConfig> optimizer_configs;
  // Where the worker's program began, as JSON: `epoch`, `step`, the steps of each scheduler
  // (`schedules`), its `batch_size` in samples or null, and the fields of core::BatchSplit.
  std::string start;
  // Step at which the program ends, counted like `step` in `start`. All workers meet there, as at
  // the end of an epoch. With 0 the program does not say.
  std::uint64_t max_steps = 0;
  bool caches_model = false;  // It wants a CommitMarker with each model.
  InFlight in_flight = {};
  Profile profile = {};
  std::optional<CommitMarker> cached = {};  // The newest weights that the worker has of this run.
  bool has_script_state = false;            // It answers FetchScriptState.
  DataPartitions partitions = {};
  std::uint64_t reached = 0;  // End of the last samples that this process has begun to compute.
  // A hash of its own initial parameters, or empty. If the run begins with those, it pulls none.
  std::string fingerprint = {};
  bool is_short_of_memory = false;  // Its host has no room for the vectors of a Lookahead.
  bool operator==(const Join&) const = default;
};

// A shard is the part of the flat parameter vector that one server holds. Its range counts floats.
struct Shard {
  std::uint32_t server = 0;
  std::string address;
  std::uint64_t begin = 0;
  std::uint64_t count = 0;
  bool operator==(const Shard&) const = default;
};

// The coordinator answers a Join. If the incarnation is that of Join::in_flight, the worker goes on
// with its step.
struct Welcome {
  std::uint64_t attempt = 0;  // Copy of Join::attempt.
  Incarnation incarnation = 0;
  std::vector<Shard> shards;  // In the order of the flat vector.
  bool initialise = false;    // The worker is to give the servers their first parameters.
  std::uint64_t seed = 0;     // Seed of the samples' order and of all randomness in a batch.
  Coding coding;
  std::string start;  // Join::start of the run's first worker.
  // The coordinator answers FetchScriptState. A new script loads that state before its first step.
  bool has_script_state = false;
  bool operator==(const Welcome&) const = default;
};

// The coordinator assigns a shard and its optimizers to a server.
struct Configure {
  std::uint64_t begin = 0;
  std::uint64_t count = 0;
  std::vector<OptimizerConfig> optimizer_configs;  // One for each group of parameters.
  std::vector<ShardPart> parts;                    // One for each tensor, perhaps empty.
  Coding coding;
  // The shard's tensors under a low-rank code, which cuts shards between tensors.
  std::vector<TensorShape> tensors;
  std::uint64_t batch = 1;                   // Samples in a partition, under a low-rank code.
  std::optional<WorkerId> initialiser = {};  // The only worker that may send Initialise.
  bool operator==(const Configure&) const = default;
};

// A worker sends a server the shard's initial parameters as the payload. Only the first such
// message counts. When a run resumes, the coordinator sends it, and the optimizer's vectors follow
// the parameters.
struct Initialise {
  Version version = 0;
  std::vector<float> scalars;    // The optimizer's scalars.
  RunProgress progress = {};     // From the checkpoint.
  std::string fingerprint = {};  // A worker's Join::fingerprint.
  bool operator==(const Initialise&) const = default;
};
// A server tells the sender of Initialise and the coordinator that its shard has parameters.
struct Initialised {
  bool operator==(const Initialised&) const = default;
};

// ---- training ----

// The layout of the payload of Parameters. The exact shard comes first, if it is there. A view
// follows, which approximates the shard. It is either whole, in float32, or the quantized
// differences that lead from view `base` to view `view`.
struct PullFormat {
  bool has_exact = true;
  CompressionSpec compression = {};
  std::uint64_t server_process = 0;  // Each process numbers its views in rising order, from 1.
  std::uint64_t view = 0;            // 0 if the payload has no view.
  std::uint64_t base = 0;            // 0 if the view is whole.
  bool is_own =
      false;  // The payload is left out, because it equals the worker's initial parameters.
  bool operator==(const PullFormat&) const = default;
};

// The version of a shard's tables. Versions of different server processes are unrelated.
struct TableVersion {
  std::uint64_t server_process = 0;  // 0 stands for no tables at all.
  Version version = 0;
  bool operator==(const TableVersion&) const = default;
};

// If a shard has tables, a worker's Parameters begin with a section of rows (tables/row_codec.h).
// PullFormat then describes only the dense values behind that section.
struct RowFormat {
  std::uint64_t bytes = 0;
  std::uint64_t server_process = 0;
  // The section has the rows that have changed after this version. With null it has all rows.
  std::optional<Version> base = {};
  bool operator==(const RowFormat&) const = default;
};

// A server sends its shard at `version` as the payload. A worker begins the step when it has all
// shards.
struct Parameters {
  Incarnation incarnation = 0;
  Step step = 0;
  Version version = 0;
  // Ranks for pushing each tensor of the shard, under a low-rank code.
  std::vector<std::uint32_t> ranks;
  PullFormat format = {};
  CompressionSpec push_compression = {};  // For the push of this step.
  bool push_has_feedback = false;         // The push includes the rounding error of the last one.
  RowFormat rows = {};
  // Weighted mean of Reduction::loss in the server's last update, if all its pushes have one.
  std::optional<double> loss = {};
  bool operator==(const Parameters&) const = default;
};

// A server sends the coordinator its part of a checkpoint, with a payload as in Initialise. It
// answers a worker's FetchOptimizer in the same way.
struct ShardState {
  std::uint64_t number = 0;  // Number of the checkpoint or of the request.
  Version version = 0;
  std::vector<float> scalars = {};  // The optimizer's scalars.
  // A worker needs these two for a checkpoint of its own.
  std::vector<OptimizerConfig> optimizer_configs = {};
  RunProgress progress = {};
  bool operator==(const ShardState&) const = default;
};

// A worker or the evaluator asks a server to send the parameters of that step again.
struct Pull {
  Incarnation incarnation = 0;
  Step step = 0;
  std::uint64_t undecodable_view = 0;  // A view whose base the worker lacks, or 0.
  // What the worker has, if it lacks the base of the rows that it got.
  std::optional<TableVersion> tables = {};
  bool operator==(const Pull&) const = default;
};

// What a script wants done with the mean of the gradients of one batch.
struct Reduction {
  std::optional<double> weight = {};  // Such as tokens. By default a push counts by its samples.
  float max_norm = 0;                 // With 0 the norm is not clipped.
  float max_value = 0;                // With 0 the values are not clipped.
  std::optional<double> loss = {};    // The loss that belongs to the gradient.
  bool operator==(const Reduction&) const = default;
};

// A worker sends a server its part of a step's result as the payload.
struct Push {
  PushId push;
  // Number of samples in the result, from the front of the worker's stream. With 0 there is no
  // payload, and Progress says why.
  std::uint64_t samples = 0;
  std::uint64_t mixing = 0;  // Hash of the ranks of its sketches. 0 for other pushes.
  // One entry for each parameter group. If empty, the server uses those of Configure.
  std::vector<Hyperparameters> hyperparameters;
  std::uint64_t failed = 0;  // Further samples that were used and gave no result.
  // Norm over all shards, before compression. It covers the gradient without its buffers, or under
  // a code the whole payloads.
  double norm = 0;
  Reduction reduction = {};
  CompressionSpec compression = {};  // Encoding of the dense values.
  std::uint64_t row_bytes = 0;       // Size of the section of rows in front of them.
  // Set if the gradient is from the weights of the step before, which had this version.
  std::optional<Version> earlier_weights = {};
  bool begins_next = false;  // The worker has begun its next step, on the weights of this one.
  bool operator==(const Push&) const = default;
};
// A server answers PushQuery: it holds the push or has finished with it. Without a query, the
// parameters of the next step are the acknowledgement.
struct PushAck {
  PushId push;
  bool operator==(const PushAck&) const = default;
};
// A worker asks whether a server has its push, and gets PushAck or PushMissing. A link keeps its
// order, so a push that is still in flight arrives before the query and is never sent twice.
struct PushQuery {
  PushId push;
  bool operator==(const PushQuery&) const = default;
};
struct PushMissing {
  PushId push;
  bool operator==(const PushMissing&) const = default;
};
// A server tells a worker that it will never accept this push, for example because of its size.
struct PushRefused {
  PushId push;
  std::string why;
  bool operator==(const PushRefused&) const = default;
};
// A server tells the coordinator that a Push or an Extension has corrupt values. The server keeps
// nothing of it. If this message is lost, the worker sends its payload again and causes another
// one.
struct PushCorrupt {
  PushId push;
  std::string why;
  bool operator==(const PushCorrupt&) const = default;
};
// The coordinator tells a worker that this push will never be applied.
struct Dropped {
  PushId push;
  // Nobody waits for the push. The worker asks for its next step.
  bool cancelled = false;
  bool operator==(const Dropped&) const = default;
};

// The receiver of a payload has timed it from its first byte to its last one. That time includes
// neither the link's round trip nor any computation. Both fields are 0 if it is unknown.
struct Arrival {
  std::uint64_t bytes = 0;
  std::uint64_t nanoseconds = 0;
  bool operator==(const Arrival&) const = default;
};

// A server tells the coordinator that it holds a push. Fields with the names of Push come from
// there. `decided` and `repeated` save a separate Decided.
struct Held {
  PushId push;
  std::uint64_t samples = 0;
  std::uint64_t decided = 0;
  std::uint64_t repeated = 0;
  std::uint64_t failed = 0;
  double norm = 0;
  Reduction reduction = {};
  Arrival arrival = {};
  bool begins_next = false;
  std::uint64_t update_nanoseconds = 0;  // Usual duration of the server's updates, or 0 if unknown.
  bool operator==(const Held&) const = default;
};

// The fields of optim::Backdating. The server corrects each group's momentum with them.
struct Backdating {
  double share = 1;
  double rate = 1;
  double behind = 0;
  bool operator==(const Backdating&) const = default;
};
// An update moves the shard by the weighted mean of these pushes, summed in the given order. Under
// a code, the server decodes the sum over all partitions from the pushes.
//
// The server multiplies each push by its weight / `largest`, so equal batches are simply added. It
// divides the sum by `weight` / `largest`. This gives the same values with and without a code.
struct Update {
  std::vector<PushId> pushes;
  // The total weight. An update of weight 0 changes nothing, but counts as a version.
  std::uint64_t weight = 0;
  std::uint64_t largest = 0;             // The largest weight of one push.
  float lr = 0;                          // Scheduled value, times the update's share of a step.
  float share = 0;                       // The update's share of its superstep's planned samples.
  std::optional<Backdating> backdating;  // Without it, the update is a usual step.
  std::vector<std::uint64_t> weights = {};  // [pushes] Empty if the servers decode a code.
  float max_norm = 0;                       // With the next one, the limits of Reduction.
  float max_value = 0;
  // Norm of the mean over all shards, if `max_norm` needs it. Merged pushes have an upper bound.
  std::optional<double> norm = {};
  // When this number changes, the server copies the weights that it has before the update. With 0
  // it needs no copy.
  Version calm = 0;
  bool restores = false;  // The update has no pushes, and returns the weights to that copy.

  bool lacks_norm() const { return max_norm > 0 && !norm; }
  bool operator==(const Update&) const = default;
};
// The coordinator sends each decision to all servers, numbered from 1. Servers carry decisions out
// strictly in order, so all shards have the same versions. They send their last decisions back to a
// new coordinator.
struct Decide {
  std::uint64_t number = 0;
  std::vector<Update> updates;
  std::vector<PushId> drop;
  std::vector<Recipient> recipients;
  std::uint64_t done = 0;  // Last decision that every server has carried out.
  RunProgress progress;    // The progress after the decision.
  // After this decision the server forgets all pushes and grants, and decodes with this code.
  std::optional<Coding> recode = {};
  bool is_barrier = false;  // The policy has made the workers of these pushes wait for each other.
  bool operator==(const Decide&) const = default;
};
// A server cannot carry out a decision while an update lacks its norm. It answers with its shard's
// part of each norm. The coordinator adds the parts, and sends the decision again with the norms.
struct ShardNorms {
  std::uint64_t number = 0;          // Number of the decision.
  std::vector<double> squares = {};  // [updates] 0 for an update that needs none.
  bool operator==(const ShardNorms&) const = default;
};
inline constexpr double kMaxSquaredNorm = 1e100;  // No shard of finite floats reaches it.

// A server reports that it has carried out all decisions up to `number`, unless a Held says so
// soon.
struct Decided {
  std::uint64_t number = 0;
  std::uint64_t repeated = 0;  // Pushes that have arrived twice so far.
  bool operator==(const Decided&) const = default;
};

// A worker reports to the coordinator after each step. It does not repeat a lost report.
struct Progress {
  Incarnation incarnation = 0;
  Step step = 0;
  float loss = 0;
  std::uint64_t compute_nanoseconds = 0;  // For a script, only the script's own time.
  // Payload bytes since the last report, with repetitions.
  std::uint64_t pushed_bytes = 0;
  std::uint64_t pulled_bytes = 0;
  std::string problem;                    // Why the batch gave no result, or empty.
  std::vector<std::uint32_t> ranks = {};  // The Parameters::ranks of all shards.
  std::uint64_t plain_bytes = 0;          // Size of the push and the pulls in plain float32.
  std::uint32_t gradients =
      1;              // Passes of the step. It has several under a code, or if computed ahead.
  Arrival pull = {};  // All shards of the step's parameters together.
  // Set if the step began before its release. It is the time from its parameters to its push.
  std::optional<std::uint64_t> released_nanoseconds = {};
  bool operator==(const Progress&) const = default;
};

// The main script's worker tells the coordinator now and then what the script does beside its
// steps. Only the run's speed-up depends on this.
struct ScriptTiming {
  double side_seconds = 0;  // Total of the work beside the steps, such as validating and saving.
  double run_seconds = 0;   // Time since the main script's first batch.
  bool operator==(const ScriptTiming&) const = default;
};

// An idle worker asks the coordinator for the lease of its next step.
struct Ask {
  Incarnation incarnation = 0;
  Step step = 0;
  bool operator==(const Ask&) const = default;
};

// ---- the state of a script ----

// A worker asks a server for its ShardState, because it or its script writes a checkpoint. The
// answer has no payload if the server has no parameters yet.
struct FetchOptimizer {
  std::uint64_t number = 0;
  bool operator==(const FetchOptimizer&) const = default;
};

// A script has state that no server knows, such as averaged weights. The coordinator asks the main
// worker for it before a checkpoint. A new worker asks the coordinator.
struct FetchScriptState {
  std::uint64_t number = 0;
  bool operator==(const FetchScriptState&) const = default;
};
// The answer to FetchScriptState. A transfer with that number follows (core/transfer.h).
struct ScriptState {
  std::uint64_t number = 0;
  std::uint64_t bytes = 0;  // 0 if the sender has no state.
  bool operator==(const ScriptState&) const = default;
};

// With partitioned data, each script validates on other samples, and a scheduler may follow that
// metric. So the main script tells the others its learning rates, through the coordinator.
struct LearningRates {
  std::uint64_t step = 0;     // Counted from the run's start.
  std::vector<double> rates;  // [groups]
  bool operator==(const LearningRates&) const = default;
};

// With partitioned data, each script continues after the training, with the weights that the main
// script keeps. The main script names them to the others, through the coordinator. Another script
// sends the step whose weights it has. Once all have the final ones, the main script gets its final
// message back, and may end the run.
struct TrainingResult {
  std::uint64_t step = 0;  // Steps that the main script has finished, counted like its own.
  // The step whose weights it would load at the end. Without one, it keeps the last weights.
  std::optional<std::uint64_t> best_step = {};
  bool is_final = false;  // The training has ended.
  bool operator==(const TrainingResult&) const = default;
};

// A script with partitioned data states the facts that only a forward pass shows, before its first
// push. They are the class weights of its loss.
struct StepFacts {
  Profile profile;
  bool operator==(const StepFacts&) const = default;
};

// A script tells the coordinator the state of its own audits (ADR 42): before it is ready, and
// after each change. The coordinator tells all scripts the run's `result`.
struct Audited {
  AuditResult result = AuditResult::None;
  std::uint64_t passed = 0;  // Number of the script's audits that have passed.
  double tolerance = 0;      // Largest relative error that they would have accepted.
  // The batches of which the worker wants no part. Its loop runs an audit's passes in their place.
  Range absence = {};
  std::string refusal = {};  // Why the workers must not divide a batch, or empty.
  bool operator==(const Audited&) const = default;
};

// ---- evaluation ----

// The coordinator asks the evaluator to evaluate a version. The servers send that version as
// Parameters whose step is `number`.
struct Evaluate {
  std::uint64_t number = 0;
  Version version = 0;
  bool skip_older = false;  // The evaluator drops earlier requests that it has not begun.
  bool wants_weights = false;
  bool operator==(const Evaluate&) const = default;
};
// After Evaluate::wants_weights, the payload has the evaluated parameters as float32.
struct Evaluated {
  std::uint64_t number = 0;
  Version version = 0;
  std::optional<double> accuracy = {};
  std::optional<double> loss = {};
  std::vector<double> recall = {};  // See core::EvaluationResult.
  bool operator==(const Evaluated&) const = default;
};

// ---- low-rank codes: when a step's ranks were not enough ----

// A server asks a worker for the tensors whose sketches have failed their check. The push itself
// may still be in flight. The server repeats the request until it can decode the sum.
struct Extend {
  PushId push;
  std::vector<std::uint32_t> tensors;  // Indices in the shard.
  // Version whose gradients the server decodes. A worker that pulled late has another one.
  Version version = 0;
  bool operator==(const Extend&) const = default;
};
// A worker answers Extend. The payload holds the requested floats.
struct Extension {
  PushId push;
  double norm = 0;  // Norm of the payload.
  bool operator==(const Extension&) const = default;
};

// ---- after a lost server ----

// A new coordinator asks a worker for the weights that Join::cached has offered, from the byte
// `offset` on. The worker answers with one Chunk, whose number is the version.
struct FetchWeights {
  Version version = 0;
  std::uint64_t offset = 0;
  bool operator==(const FetchWeights&) const = default;
};

}  // namespace paceline::protocol
