#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <type_traits>
#include <utility>
#include <variant>
#include <vector>

#include "paceline/base/exit_code.h"
#include "paceline/base/ids.h"
#include "paceline/base/tensor.h"

// This file is the only definition of the messages between the processes of a run. The codec finds
// the fields by itself. To add a message, write its struct and add it to `Message` below. If a
// value has limits, add a rule to validate.h. A tensor is never a field: it follows the message as
// a raw payload.
namespace paceline::protocol {

// Raise this number when a message changes. The handshake refuses a peer with another version.
inline constexpr std::uint32_t kProtocolVersion = 32;

// ---- joining a run ----

// A range holds consecutive positions in the run's stream of samples.
struct Range {
  std::uint64_t begin = 0;
  std::uint64_t count = 0;
  bool operator==(const Range&) const = default;
};

// Each incarnation of a worker has its own stream of samples, which it uses in order. An index
// counts these samples from 0, and always means the same sample. A SampleStream is a part of such a
// stream. It names samples by their positions in the run's stream, so that no list travels.
struct SampleStream {
  std::uint64_t first = 0;  // Index at which the ranges begin.
  std::vector<Range> ranges = {};
  bool operator==(const SampleStream&) const = default;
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
  bool operator==(const Lease&) const = default;
};

// The servers send the parameters to a recipient after they have applied a decision's updates.
struct Recipient {
  NodeId node;
  Incarnation incarnation = 0;
  Step step = 0;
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

// A policy has learned this about a run. It does not depend on who the workers are.
struct PolicyState {
  std::uint64_t superstep = 1;  // See sync::Resumed.
  double behind = 0;  // Mean staleness of recent pushes, in supersteps (optim::MeanStaleness).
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

// Every process derives the same coefficients of the run's gradient code from these fields.
struct Coding {
  std::string spec;  // For coding::make_run_code(). Empty without a code.
  std::uint32_t workers = 0;
  std::uint64_t seed = 0;
  // The code's workers, in rising order. If empty, they are 0 to workers - 1.
  std::vector<WorkerId> ranks = {};
  bool operator==(const Coding&) const = default;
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

// The fields of optim::OptimizerConfig.
struct OptimizerConfig {
  std::string name;
  double momentum = 0;
  bool nesterov = false;
  double weight_decay = 0;
  double beta1 = 0;
  double beta2 = 0;
  double eps = 0;
  bool operator==(const OptimizerConfig&) const = default;
};

// A worker was computing this when it lost its coordinator. The next one may let it go on.
struct InFlight {
  Incarnation incarnation = 0;
  Step step = 0;
  SampleStream samples = {};  // Samples from that step on. Empty if the worker was idle.
  bool operator==(const InFlight&) const = default;
};

// A fact is one thing that decides how a machine trains, such as its learning rate.
struct Fact {
  std::string topic;  // The word that --accept-difference takes.
  std::string name;
  std::string value;  // For people. Without `numbers`, equal values mean agreement.
  // Two machines agree if the distance of these vectors is at most `tolerance` times their norm.
  std::vector<double> numbers = {};
  double tolerance = 0;
  bool is_decisive = true;  // A difference makes the result wrong. Otherwise it is only doubtful.
  bool is_rate = false;     // A script may scale it with its batch size, or with the root of that.
  bool counts_steps = false;  // It means nothing to a machine with another batch size.
  bool operator==(const Fact&) const = default;
};

// Where a worker runs. That decides whether it uses torch.distributed, and with which backend.
struct Placement {
  std::string cluster = {};  // The scheduler's job, if one has started the worker.
  std::string machine = {};  // Equal for workers that share a loopback interface.
  std::string backend = {};  // That of its only device, such as "NCCL", or empty.
  std::string device = {};   // UUID
  bool operator==(const Placement&) const = default;
};

// A worker describes its machine when it joins.
struct Profile {
  std::string machine = {};  // Its host name.
  std::vector<Fact> facts = {};
  std::uint64_t batch_size = 0;            // Samples in a step of its script alone.
  std::vector<std::string> accepted = {};  // Topics in which the user accepts differences.
  Placement placement = {};
  bool operator==(const Profile&) const = default;
};

// A worker or the evaluator asks the coordinator to let it in. The evaluator fills in only the
// first three fields.
struct Join {
  std::uint64_t process_id = 0;       // Random id of the process.
  std::uint64_t attempt = 0;          // Grows each time that the process joins anew.
  std::uint64_t parameter_count = 0;  // Floats in the flat parameter vector.
  std::uint64_t dataset_size = 0;     // Positions in an epoch.
  std::vector<Tensor> tensors;        // The parts of the flat vector, in order.
  std::string inputs;                 // How to prepare the model's inputs, for its later users.
  std::uint64_t reads_ahead = 0;      // Samples that the worker loads before it computes them.
  // A hash of the parameters that nobody trains. They do not travel, and must be the same on every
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
  bool operator==(const Welcome&) const = default;
};

// The coordinator tells a worker that its incarnation has ended, so the worker must join again.
// Incarnation 0 means that the run refuses this worker for good.
struct Expelled {
  Incarnation incarnation = 0;
  std::string why;
  bool is_quarantined = false;  // The guard has left out a push of the worker.
  bool operator==(const Expelled&) const = default;
};

// The coordinator assigns a shard and its optimizers to a server.
struct Configure {
  std::uint64_t begin = 0;
  std::uint64_t count = 0;
  std::vector<OptimizerConfig> optimizer_configs;  // One for each group of parameters.
  std::vector<ShardPart> parts;                    // The shard's parts, in order.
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
  std::vector<float> scalars;  // The optimizer's scalars.
  RunProgress progress = {};   // From the checkpoint.
  bool operator==(const Initialise&) const = default;
};
// A server tells the sender of Initialise and the coordinator that its shard has parameters.
struct Initialised {
  bool operator==(const Initialised&) const = default;
};

// A worker tells the coordinator that it has reached every server and can start.
struct Ready {
  Incarnation incarnation = 0;
  bool operator==(const Ready&) const = default;
};

// ---- training ----

// A server sends its shard at `version` as the payload. A worker begins the step when it has all
// shards.
struct Parameters {
  Incarnation incarnation = 0;
  Step step = 0;
  Version version = 0;
  // Ranks for pushing each tensor of the shard, under a low-rank code.
  std::vector<std::uint32_t> ranks;
  bool operator==(const Parameters&) const = default;
};

// A server sends the coordinator its part of a checkpoint, with a payload as in Initialise.
struct ShardState {
  std::uint64_t number = 0;  // Number of the checkpoint.
  Version version = 0;
  std::vector<float> scalars = {};  // The optimizer's scalars.
  bool operator==(const ShardState&) const = default;
};

// A worker or the evaluator asks a server to send the parameters of that step again.
struct Pull {
  Incarnation incarnation = 0;
  Step step = 0;
  bool operator==(const Pull&) const = default;
};

// What a script wants done with the mean of the gradients of one batch.
struct Reduction {
  std::optional<double> weight = {};  // Such as tokens. By default a push counts by its samples.
  float max_norm = 0;                 // With 0 the norm is not clipped.
  float max_value = 0;                // With 0 the values are not clipped.
  bool operator==(const Reduction&) const = default;
};

// A worker sends a server its part of a step's result as the payload.
struct Push {
  PushId push;
  // Number of samples in the result, from the front of the worker's stream. With 0 there is no
  // payload, and Progress says why.
  std::uint64_t samples = 0;
  std::uint64_t mixing = 0;  // Hash of the ranks of its sketches. 0 for other pushes.
  // Factor on the update's learning rate for each group of parameters. May be empty.
  std::vector<float> rates;
  std::uint64_t failed = 0;  // Further samples that were used and gave no result.
  double norm = 0;           // Over all shards, without buffers. 0 under a code.
  Reduction reduction = {};
  bool operator==(const Push&) const = default;
};
// A server answers PushQuery: it holds the push or has finished with it. Without a query, the
// parameters of the next step are the acknowledgement.
struct PushAck {
  PushId push;
  bool operator==(const PushAck&) const = default;
};
// A worker asks whether a server has its push, and gets PushAck or PushMissing. A link keeps its
// order, so a push that is still travelling arrives before the query and is never sent twice.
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
// The coordinator tells a worker that this push will never be applied.
struct Dropped {
  PushId push;
  // Nobody waits for the push. The worker asks for its next step.
  bool cancelled = false;
  bool operator==(const Dropped&) const = default;
};

// The inner product with another push, over the trained parameters of one shard.
struct InnerProduct {
  PushId other;
  double value = 0;
  bool operator==(const InnerProduct&) const = default;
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
  std::vector<InnerProduct> products = {};  // With each held push, if both have a `max_norm`.
  bool operator==(const Held&) const = default;
};

// Coefficients that replace the configured momentum for one update (algo/optim/momentum.h). With
// the gradient d: w <- w - lr (carried v + displaced d), and v <- kept v + entered d.
struct Momentum {
  float carried = 0;
  float displaced = 1;
  float kept = 0;
  float entered = 1;
  bool operator==(const Momentum&) const = default;
};
// An update moves the shard by the weighted mean of these pushes, summed in the given order. Under
// a code, the server decodes the sum over all partitions from the pushes.
//
// The server multiplies each push by its weight / `largest`, so equal batches are simply added. It
// divides the sum by `weight` / `largest`. This gives the same numbers with and without a code.
struct Update {
  std::vector<PushId> pushes;
  // The total weight. An update of weight 0 changes nothing, but counts as a version.
  std::uint64_t weight = 0;
  std::uint64_t largest = 0;         // The largest weight of one push.
  float lr = 0;                      // The learning rate of a whole superstep, times `share`.
  float share = 0;                   // The update's share of its superstep's planned samples.
  std::optional<Momentum> momentum;  // Without it, the configured momentum applies.
  std::vector<std::uint64_t> weights = {};  // [pushes] Empty under a code.
  float gradient_scale = 1;                 // With the next two, the fields of optim::Adjustments.
  float max_value = 0;
  float adam_gain = 1;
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
  bool operator==(const Decide&) const = default;
};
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
  std::uint64_t compute_nanoseconds = 0;
  // Payload bytes since the last report, with repetitions.
  std::uint64_t pushed_bytes = 0;
  std::uint64_t pulled_bytes = 0;
  std::string problem;                    // Why the batch gave no result, or empty.
  std::vector<std::uint32_t> ranks = {};  // The Parameters::ranks of all shards.
  bool operator==(const Progress&) const = default;
};

// An idle worker asks the coordinator for the lease of its next step.
struct Ask {
  Incarnation incarnation = 0;
  Step step = 0;
  bool operator==(const Ask&) const = default;
};

// ---- evaluation ----

// The coordinator asks the evaluator to evaluate a version. The servers send that version as
// Parameters whose step is `number`.
struct Evaluate {
  std::uint64_t number = 0;
  Version version = 0;
  bool skip_older = false;  // The evaluator drops earlier requests that it has not begun.
  bool operator==(const Evaluate&) const = default;
};
struct Evaluated {
  std::uint64_t number = 0;
  Version version = 0;
  double accuracy = 0;
  double loss = 0;
  bool operator==(const Evaluated&) const = default;
};

// ---- liveness and the end ----

// A worker says what its script is doing, so that the coordinator can tell a hang from long work.
struct Activity {
  enum class Kind : std::uint8_t { Waiting, Loading, Computing };
  Kind kind = Kind::Waiting;
  std::uint64_t nanoseconds = 0;               // Duration of the activity so far.
  std::uint64_t idle_nanoseconds = 0;          // Time since its processes last computed or read.
  std::uint64_t longest_load_nanoseconds = 0;  // Loading time of the slowest batch so far.
  bool operator==(const Activity&) const = default;
};

struct Ping {
  std::uint64_t number = 0;
  Activity activity = {};
  bool operator==(const Ping&) const = default;
};
struct Pong {
  std::uint64_t number = 0;
  Activity activity = {};
  bool operator==(const Pong&) const = default;
};

// The coordinator has a warning for the screen of a worker's machine.
struct Notice {
  std::string text;
  bool operator==(const Notice&) const = default;
};
// The coordinator tells a worker that its script seems to hang. The worker logs the script's stack.
struct Interrupt {
  std::string why;
  bool restarts = false;  // The worker is to end its process, which then starts again.
  bool operator==(const Interrupt&) const = default;
};

inline constexpr std::size_t kMaxMetricName = 128;  // bytes
inline constexpr std::size_t kMaxMetrics = 4096;    // Limit for one Telemetry.

// A script has logged this value with paceline.log().
struct Metric {
  std::string name;
  std::uint64_t step = 0;  // The run's steps so far, as paceline.steps() counts them.
  double value = 0;        // May be infinite or NaN.
  double weight = 0;       // Number of samples over which the value is a mean.
  bool operator==(const Metric&) const = default;
};
// Each worker sends this about once a second. It serves people who watch the run, and no role reads
// it. A number that the worker does not know is 0.
struct Telemetry {
  std::vector<Metric> metrics = {};  // Logged by the script since the last Telemetry.
  std::string device = {};           // "NVIDIA RTX 4090", "CPU, 8 threads".
  std::uint64_t memory_bytes = 0;    // Memory that it uses on the device.
  std::uint64_t memory_total_bytes = 0;
  std::uint64_t sent_bytes = 0;  // Since its process started, like the next field.
  std::uint64_t received_bytes = 0;
  std::uint64_t total_steps = 0;  // The run's step count at which its script ends.
  std::uint64_t epoch_steps = 0;  // Steps in an epoch.
  // The coordinator counts batches from 0. These two turn them into the script's steps.
  std::uint64_t first_step = 0;    // The script's steps before the run began.
  std::uint64_t step_batches = 0;  // Batches whose gradients the script accumulates by itself.
  bool operator==(const Telemetry&) const = default;
};

// A process tells the coordinator that it cannot go on.
struct Failed {
  ExitCode exit_code = ExitCode::Bug;
  std::string why;
  bool operator==(const Failed&) const = default;
};
// A worker tells the coordinator that it leaves on purpose. With split batches the coordinator also
// sends this, to let one worker go while the run goes on.
struct Goodbye {
  bool has_pushed = false;  // Every server holds the worker's last push, which still counts.
  bool operator==(const Goodbye&) const = default;
};
// The coordinator tells all processes that the run is over.
struct Finish {
  ExitCode exit_code = ExitCode::Ok;  // The run's code. The receiver itself ends with Ok.
  std::string why;
  bool operator==(const Finish&) const = default;
};

// ---- low-rank codes: when a step's ranks were not enough ----

// A server asks a worker for the tensors whose sketches have failed their check. The push itself
// may still be travelling. The server repeats the request until it can decode the sum.
struct Extend {
  PushId push;
  std::vector<std::uint32_t> tensors;  // Indices in the shard.
  // Version whose gradients the server decodes. A worker that pulled late has another one.
  Version version = 0;
  bool operator==(const Extend&) const = default;
};
// A worker answers Extend. The payload holds the requested numbers.
struct Extension {
  PushId push;
  bool operator==(const Extension&) const = default;
};

// ---- a run whose first host is lost ----

// The coordinator tells a worker that caches the model the run's progress at `version`. The servers
// send that version to the worker now, so its host can resume the run from there.
struct CommitMarker {
  Version version = 0;
  RunProgress progress;
  bool operator==(const CommitMarker&) const = default;
};

// ---- backups ----

// A server sends its whole state to its backup, with a payload as in Initialise. It then forwards
// the pushes that it holds, and each later Push and Decide.
struct Copy {
  Register server;
  Configure configure;
  std::vector<float> scalars;  // The optimizer's scalars.
  std::vector<Decide> last;    // Decisions that other servers may not have carried out yet.
  bool operator==(const Copy&) const = default;
};

// ---- split batches of a script: every worker holds the whole state (core/lockstep) ----

// The window of one optimizer step has `units` positions, usually one for each sample. So step s
// has the positions from s * units on.

// Which training a replica (weights and optimizer state) has seen.
struct Position {
  std::uint64_t step = 0;      // The script's next step.
  std::uint64_t epoch = 0;     // Epoch of the script's loop.
  std::vector<Range> trained;  // Sorted. Other positions before `step` are owed.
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
  bool lingers = false;  // The script calls ScriptLoop::linger() after this training.

  auto order() const { return std::pair(training, growth); }
  bool is_first() const { return training == 0 && growth == 0; }
  bool operator==(const ScriptPhase&) const = default;
};

// What an Audit can do with a script.
struct Auditing {
  bool is_possible = false;   // The run chooses the script's samples, and holds its optimizer.
  bool rehearses = false;     // A framework's adapter can run further turns before a step.
  bool may_count = false;     // The script's own loop may depend on its position.
  bool cuts_batches = false;  // This worker cannot compute one of the script's batches at once.
  bool has_private_samples = false;  // No seed gives two workers the same augmentation.
  bool operator==(const Auditing&) const = default;
};

// A worker describes its script. This is its first message on each link.
struct Enroll {
  std::uint64_t process_id = 0;
  std::vector<Tensor> tensors;
  std::string untrained;  // As in Join.
  std::uint64_t units = 1;
  std::uint64_t least = 1;        // Fewest positions in a part.
  std::uint64_t grain = 1;        // Positions in a micro-batch. Parts are multiples if possible.
  std::uint64_t capacity = 1;     // Most positions that the worker computes in one step.
  std::uint64_t epoch_steps = 0;  // 0 if the script draws its own data.
  std::uint64_t last_step = 0;    // Step at which the script ends, or 0 if it does not say.
  std::uint64_t samples = 0;      // Samples in a window, or 0 if unknown.
  // Overrides of the run's configuration. With 0 local steps the run chooses.
  std::optional<std::uint64_t> local_steps;
  bool must_split = false;
  bool scales_loss = false;  // The script has a GradScaler, so its gradients overflow at times.
  Profile profile = {};
  bool has_passes = false;  // It can compute more than `capacity`, in several passes.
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
  Alone,  // One worker trains whole batches, and nothing travels.
  Exact,  // The workers add their gradients after each backward pass.
  Coded,  // The same, with redundant partitions under a gradient code.
  Local,  // Each worker makes every step on its part. A merge follows each round.
  Whole,  // Each step belongs to one worker. A merge follows each round.
};

// A worker computes these positions in that step. Under a code each part is one partition.
struct Part {
  std::uint64_t step = 0;
  Range range;
  bool operator==(const Part&) const = default;
};

// A round spreads its vectors over aggregators like this. A vector consists of stripes, and each
// stripe has one piece for each slice. Without slices the coordinator averages the whole vector.
struct Slicing {
  std::vector<std::uint32_t> slices = {};  // Relative sizes of a stripe's pieces.
  std::uint32_t stripes = 1;
  std::uint32_t window = 1;  // Most stripes whose means a worker awaits at once.
  bool operator==(const Slicing&) const = default;
};

// How the vectors of a round travel, in both directions.
struct Encoding {
  Compression compression = Compression::Float32;
  double bits = 0;          // Target of Compression::Sparse, for each float.
  double closing_bits = 0;  // Replaces fewer bits if a script leaves its loop.
  bool operator==(const Encoding&) const = default;
};

// Describes the payload of one piece of a vector.
struct PieceFormat {
  std::uint64_t begin = 0;
  std::uint32_t floats = 0;
  std::uint32_t lossless = 0;  // The first floats are header and buffers, which must stay exact.
  Compression compression = Compression::Float32;
  std::uint8_t depth = 1;  // With Sparse, the other floats are whole tiles (compression/sparse.h).
  auto operator<=>(const PieceFormat&) const = default;
};

// A route says who takes part in the exchanges of a round. Each change is a new attempt.
struct Route {
  std::uint32_t attempt = 0;
  std::uint32_t workers = 1;        // Number of workers that send their vectors.
  std::vector<NodeId> owners = {};  // [slices] Each is an aggregator or the coordinator.
  std::uint64_t group = 0;          // The Group that all-reduces the gradients, or 0.
  bool operator==(const Route&) const = default;
};

// The coordinator invites a worker to a process group of torch.distributed, and again when it knows
// the store's address. Rank 0 answers with that address. An answer without a port ends the group.
struct Group {
  std::uint64_t id = 0;
  std::uint32_t rank = 0;
  std::uint32_t size = 0;
  std::string backend = {};
  bool is_local = false;                // The members listen only on loopback.
  std::vector<std::string> hosts = {};  // IP addresses of the store, the most likely one first.
  std::uint32_t port = 0;
  std::string problem = {};
  bool operator==(const Group&) const = default;
};

// The result of an Audit. Of two verdicts, the later one in this list holds.
enum class Verdict : std::uint8_t {
  None,
  Undecided,
  Mean,     // The gradient of a batch is the weighted mean of those of its parts.
  Close,    // It is that mean with a small error.
  Sum,      // It is their sum.
  Differs,  // It is neither.
  Varies,   // A step depends on more than its samples, such as its worker or its loop's position.
};

// What the run has learned about the parts of the script's batches.
struct PartRule {
  std::uint64_t least = 1;     // Fewest positions in a part.
  std::uint64_t multiple = 1;  // Each part is a multiple of this.
  Verdict verdict = Verdict::None;
  bool exchanges_each_batch = false;  // Each micro-batch of a window needs its own weights.
  bool operator==(const PartRule&) const = default;
};

// A worker computes parts of the audited batch without training on them, and sends a Sketch for
// each (core/lockstep/audit). The batch and the weights are those at the first order of a number.
// The order comes with a round, or as a message for a worker that has none.
struct Audit {
  struct Task {
    std::uint32_t index = 0;
    Range range;  // Positions in the window.
    bool operator==(const Task&) const = default;
  };
  std::uint64_t number = 0;    // 0: no audit. Tasks then only warm a newcomer up.
  bool is_controlled = false;  // Random draws and batch norm are switched off.
  // Without control, the task of the worker that trains the round is its real step.
  std::vector<Task> tasks = {};
  PartRule rule = {};  // Set only in a message.
  bool operator==(const Audit&) const = default;
};

// A sketch has this number of floats for each group of tensors.
inline constexpr std::size_t kSketchColumns = 8;

// A worker has computed a task of an Audit.
struct Sketch {
  struct Entry {
    double weight = 0;  // As in Piece.
    std::vector<float> gradient;
    std::vector<float> buffers = {};
    bool operator==(const Entry&) const = default;
  };
  std::uint64_t audit = 0;
  std::uint32_t task = 0;
  std::vector<Entry> entries = {};  // One for each exchange that the turn would have had.
  double tolerance = 0;             // Relative error that the worker's rounding explains.
  bool is_noisy = false;            // Only a controlled audit can compare this script's gradients.
  std::uint64_t draws = 0;          // Hash of the random generators after a controlled pass.
  std::uint64_t nanoseconds = 0;
  bool has_low_rank = false;  // Most weights are in layers that get one row for each sample.
  bool operator==(const Sketch&) const = default;
};

// What a round does with gradients that are infinite or NaN.
struct Overflow {
  bool is_allowed = false;  // This worker may have a few of them in a row.
  bool has_scaler = false;  // Some worker has a GradScaler, so all workers skip such a mean.
  bool operator==(const Overflow&) const = default;
};

// The coordinator gives a worker its next round. Rounds are numbered upwards, over all terms.
struct Assign {
  std::uint64_t round = 0;
  Mode mode = Mode::Alone;
  std::uint64_t step = 0;  // First step of the round.
  std::uint64_t steps = 1;
  bool is_extra = false;      // Its one step trains owed positions, and does not count as a step.
  std::vector<Part> parts;    // Sorted by step.
  std::vector<Range> covers;  // Positions that all workers together compute.
  Encoding encoding = {};
  Coding coding = {};
  std::uint32_t slot = 0;                 // The worker's number in the code.
  std::vector<std::uint32_t> ranks = {};  // [tensors] Under a low-rank code. 0 means no sketch.
  std::uint64_t epoch = 0;  // Only a script whose loop is in this epoch may train the round.
  // Largest norm of a gradient that the worker applies in a step without an exchange.
  std::optional<double> limit = {};
  Overflow overflow = {};
  Slicing slicing = {};
  Route route = {};
  bool forwards_means = false;  // The worker passes each mean on to the coordinator's journal.
  // The earlier round that this one replays, or 0. Its means and commits follow at once.
  std::uint64_t replays = 0;
  std::uint32_t replayed_exchanges = 0;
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

// What a script has left out, although it sees only its part of the step.
struct Skips {
  bool backward = false;     // The present pass has had no backward pass.
  bool update = false;       // The last step has had no update.
  std::uint8_t earlier = 0;  // Hash of the step's earlier passes without one, below 128.
  auto operator<=>(const Skips&) const = default;
};

// How well a worker knows the number that it votes for.
enum class Certainty : std::uint8_t { None, Counted, Known };

// A script sends a vote with each vector, so that all scripts of a step decide alike. All votes
// have the same size on the wire.
struct Vote {
  Skips skips = {};
  bool vetoes_repeat = false;             // The script cannot repeat the step if the skips differ.
  bool needs_resend = false;              // The gradient needs one more exchange than usual.
  Certainty certainty = Certainty::None;  // Of `seeds`.
  double seeds = 0;  // Number of seeds that other loaders have drawn. It decides the next shuffle.
  bool operator==(const Vote&) const = default;
};

// The outcome of the votes of an exchange (core/lockstep/votes.h).
struct Tally {
  Vote result = {};
  bool skips_differ = false;  // The result has no skips then.
  bool operator==(const Tally&) const = default;
};

// A worker sends one piece of its vector to the piece's owner, as the payload. With a weight of 0
// there is no payload. The message says all that the owner must know.
struct Piece {
  ExchangeId exchange;
  std::uint32_t index = 0;
  double weight = 0;          // Samples or tokens that the vector stands for.
  std::uint64_t steps = 0;    // The worker's steps in the round, including the current one.
  double norm = 0;            // In the last piece, the vector's norm without header and buffers.
  std::uint32_t attempt = 0;  // From the route, like the next field.
  std::uint32_t workers = 1;
  PieceFormat format = {};      // Not set for a code word.
  bool is_pinned = false;       // The worker cannot abort its step.
  std::uint64_t base = 0;       // In a merge, the id of the weights from which the change counts.
  std::uint64_t committed = 0;  // Id of the worker's last committed attempt, for error feedback.
  float largest_change = 0;     // In a merge, the largest magnitude among the trained weights.
  Vote vote = {};               // Only that of the last piece counts.
  bool is_closing = false;      // In a merge, the message has at least Encoding::closing_bits.
  bool operator==(const Piece&) const = default;
};

// The owner of a piece sends its weighted mean as the payload.
struct Mean {
  ExchangeId exchange;
  std::uint32_t index = 0;
  std::uint32_t attempt = 0;
  bool operator==(const Mean&) const = default;
};

// The coordinator does not see the last piece of a spread vector. So the worker sends it these
// fields of that piece, as soon as the vector is complete.
struct Offer {
  ExchangeId exchange;
  double weight = 0;
  std::uint64_t steps = 0;
  double norm = 0;
  bool is_pinned = false;
  std::uint64_t base = 0;
  float largest_change = 0;
  Vote vote = {};
  bool is_closing = false;
  bool operator==(const Offer&) const = default;
};

inline Offer offer_of(const Piece& last) {
  return {last.exchange, last.weight,         last.steps, last.norm,      last.is_pinned,
          last.base,     last.largest_change, last.vote,  last.is_closing};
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
  Tally tally = {};
  std::uint32_t closing = 0;  // Number of workers with Piece::is_closing.
  bool operator==(const Commit&) const = default;
};

// The coordinator sends one piece of the mean of a merge that the worker has missed, as the
// payload. It leads from one base to the next (core/lockstep/worker/merger.h).
struct Merged {
  std::uint64_t from = 0;
  std::uint64_t to = 0;  // 0 before the last piece.
  PieceFormat format;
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

// The coordinator has gone on without a late worker. This counts as an empty round, which the
// worker releases when its script asks for work again. A worker sends it when its script begins a
// round.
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
    Least,       // A part needs `number` positions or more. The run shows the text once.
    Multiple,    // A part must be a multiple of `number` positions. The run shows the text once.
    Evaluated,   // The script has evaluated its model, or has ended an epoch of its own loop.
    NoMerges,    // Merges would harm the script. The text is the difference that they make.
    Unchecked,   // The result may differ from that of the script alone, and no check can tell.
    Sliced,      // The worker has trained less than one of the script's batches at once.
    FailedPart,  // The script has failed on a part in step `number`, and starts again (retries.h).
    EachBatch,   // The script needs PartRule::exchanges_each_batch.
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
  bool is_sound = true;     // The script has neither failed nor changed its model since.
  // Positions and duration of a usual step of the finished round, without waiting.
  std::uint64_t units = 0;
  std::uint64_t step_nanoseconds = 0;
  std::uint64_t exchange_nanoseconds = 0;  // From its last piece to the Commit.
  std::vector<float> sample = {};  // A few weights, which show whether replicas drift apart.
  double norm = 0;                 // The largest norm of a gradient in the finished round.
  // Norm of a gradient beyond Assign::limit, for which the worker has abandoned its rounds.
  std::optional<double> refused_norm = {};
  std::uint64_t round_nanoseconds = 0;  // Duration of all steps of the round, without waiting.
  // The worker's stopwatch (core/lockstep/worker/stopwatch.h). Totals cover the script's phase.
  struct ScriptTimes {
    std::uint64_t whole_steps = 0;          // Number of timed whole steps.
    std::uint64_t whole_nanoseconds = 0;    // Median of the newest ones.
    std::uint64_t warm_up_nanoseconds = 0;  // Excess of the first step, if that was whole.
    std::uint64_t side_nanoseconds = 0;     // Total of other work, such as validation.
    std::uint64_t fixed_nanoseconds = 0;    // Total excess of parts over their share of a step.
    // Time since the script has first asked for a batch, and since it has last waited for one.
    std::uint64_t since_first_nanoseconds = 0;
    std::uint64_t since_last_nanoseconds = 0;
    bool operator==(const ScriptTimes&) const = default;
  } alone = {};
  // Time in which the script has copied and encoded for the round. It is no part of a step.
  std::uint64_t overhead_nanoseconds = 0;
  std::uint64_t base = 0;       // Id of the worker's base for merges, or 0.
  std::uint64_t sync_step = 0;  // Next step before which the script validates or saves, or 0.
  std::vector<std::uint32_t> high_ranks = {};  // Tensors whose sketches have failed their check.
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
    Spare,   // The spare instead, at once.
    Brief,   // Only the essential bytes of the state.
    Result,  // The model and the essential bytes.
  };
  std::uint64_t number = 0;
  Kind kind = Kind::Whole;
  std::uint64_t window_bytes = 0;  // Window of the transfer.
  bool operator==(const FetchReplica&) const = default;
};
// A replica follows in chunks with this number: the flat model, and then the script's state in its
// own format.
struct ReplicaOffer {
  std::uint64_t number = 0;
  Position position;
  std::uint64_t state_bytes = 0;
  // The round that loading the replica counts as. With 0 the worker keeps the replica as its spare.
  std::uint64_t round = 0;
  std::uint64_t essential_bytes = 0;  // As in core::lockstep::Replica, like the next field.
  std::uint64_t base = 0;
  bool has_model = true;  // Otherwise the worker has it already, as its base.
  bool operator==(const ReplicaOffer&) const = default;
};
// A spare is a replica that a worker keeps without loading it, in case the hosts that train are
// lost. The worker says which one it has. The coordinator sends null to make it drop the spare.
struct Spare {
  std::optional<Position> position;
  bool operator==(const Spare&) const = default;
};

// The payload has what the main script's framework has decided, such as its best model. The
// coordinator passes it on to all workers, which keep it in their replicas. Only scripts read it.
struct Decisions {
  bool operator==(const Decisions&) const = default;
};

// ---- large payloads (core/transfer.h) ----

// The payload has the bytes of a transfer from `offset` on.
struct Chunk {
  std::uint64_t number = 0;
  std::uint64_t offset = 0;
  bool operator==(const Chunk&) const = default;
};
// How many bytes of the transfer the receiver has. With more than all, it does not want the rest.
struct ChunksTaken {
  std::uint64_t number = 0;
  std::uint64_t bytes = 0;
  bool operator==(const ChunksTaken&) const = default;
};

// The payload has these bytes of a later message's payload. No role sees a bucket (net/buckets.h).
struct Bucket {
  std::uint64_t offset = 0;
  std::uint64_t total = 0;
  bool operator==(const Bucket&) const = default;
};

// A message's position in this list, from 1, is its type number on the wire.
using MessageVariant =
    std::variant<Register, Join, Welcome, Expelled, Configure, Initialise, Initialised, Ready,
                 Lease, Parameters, Pull, Push, PushAck, PushQuery, PushMissing, PushRefused,
                 Dropped, Held, Decide, Decided, Progress, Ask, Evaluate, Evaluated, Ping, Pong,
                 Failed, Goodbye, Finish, Extend, Extension, Copy, CommitMarker, Enroll, Probe,
                 Assign, Piece, Mean, Commit, Abandon, Report, EpochOver, FetchReplica,
                 ReplicaOffer, Notice, Interrupt, Telemetry, Offer, Gathered, Unreachable, Reroute,
                 Lead, Spare, Chunk, ChunksTaken, ShardState, Flush, RollCall, Finding, Audit,
                 Merged, Decisions, Rebase, Group, Sketch, Bucket>;

// Returns the position of T in a variant, or the variant's size if T is not in it.
template <typename T, typename... Types>
constexpr std::size_t position_in(const std::variant<Types...>*) {
  std::size_t position = 0;
  (void)((std::is_same_v<T, Types> || (++position, false)) || ...);
  return position;
}

// Any message. Use it like the variant. Its members are compiled once, in messages.cc, because
// those of the variant cost each unit about 10,000 template instances.
class Message : public MessageVariant {
 public:
  template <typename T, std::size_t kIndex = position_in<T>(static_cast<MessageVariant*>(nullptr))>
    requires(kIndex < std::variant_size_v<MessageVariant>)
  Message(T message) : Message(kIndex, &message) {}  // NOLINT: implicit, like the variant's

  Message();
  Message(const Message&);
  Message(Message&&) noexcept;
  Message& operator=(const Message&);
  Message& operator=(Message&&) noexcept;
  ~Message();
  bool operator==(const Message& other) const;

 private:
  // Moves from `message`, whose type has this index.
  Message(std::size_t index, void* message);
};

// Returns the name of the struct, such as "Push".
std::string_view name_of(const Message& message);

// A reader of frames checks these limits before it allocates memory.
struct Limits {
  std::uint32_t head_bytes = 16U << 20U;       // Limit for one encoded message.
  std::uint64_t payload_bytes = 16ULL << 30U;  // Limit for the size of a shard.
};

}  // namespace paceline::protocol
