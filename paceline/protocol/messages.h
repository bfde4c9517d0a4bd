#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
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
inline constexpr std::uint32_t kProtocolVersion = 13;

// ---- joining a run ----

// A range holds consecutive positions in the run's stream of samples.
struct Range {
  std::uint64_t begin = 0;
  std::uint64_t count = 0;
  bool operator==(const Range&) const = default;
};

// Coordinator to worker: these samples are yours, from that step on. A lease says nothing of when:
// a worker begins a step once every server has sent it the parameters of that step.
//
// Samples are named by their position in the run's stream, which is epoch after epoch, each in an
// order of its own; SampleOrder finds the sample at a position, so that no list travels.
//
// With local steps a worker uses its samples one after the other, whatever step it is in. Each
// Lease names all that it has not used, as far as the coordinator knows: so the newest one counts.
struct Lease {
  Incarnation incarnation = 0;
  Step step = 0;
  std::uint64_t begin = 0;  // first position
  std::uint64_t count = 0;  // samples
  // So many a step, the last one may have fewer. Under a code the whole lease is of one step, a
  // superstep, and each partition has so many.
  std::uint64_t batch = 1;
  // Local steps until the worker pushes; 0: the worker goes on until another Lease says so. If it
  // has made as many already, it ends the one that it is in.
  std::uint64_t local_steps = 1;
  float lr = 0;                // of these local steps, with a full batch
  std::uint64_t used = 0;      // samples of this life that come before these
  std::vector<Range> further;  // samples after the first range, in order
  // The worker may begin the step before it has the step's parameters, and goes on from its own
  // model. It takes them in as soon as they are there; or, if it knows how many steps it makes,
  // after exactly so many. 0: it waits for them.
  std::uint64_t merge_after = 0;
  // Other samples are free. False: who reads ahead need not wait for more.
  bool more = false;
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
  Version version = 0;      // The parameters had this version.
  bool is_decided = false;  // The coordinator has decided on the push of that step.
  // A later push of the worker was dropped, so its incarnation has ended.
  bool is_over = false;
  bool operator==(const Grant&) const = default;
};

// A policy has learned this about a run. It does not depend on who the workers are.
struct PolicyState {
  std::uint64_t superstep = 1;  // See sync::State.
  std::uint64_t transfer_nanoseconds = 0;
  double staleness = 0;  // This is the recent mean in updates (optim::MeanStaleness).
  double behind = 0;     // This is the same mean in supersteps.
  bool operator==(const PolicyState&) const = default;
};

// This is the run's progress after a decision. The servers keep it for the next coordinator.
struct RunProgress {
  std::uint64_t samples = 0;  // This many samples are applied.
  std::uint64_t samples_skipped = 0;
  std::vector<Range> settled;  // These positions are applied or skipped.
  PolicyState policy = {};
  bool operator==(const RunProgress&) const = default;
};

// A server tells the coordinator its address and its state, again after each reconnection. It then
// sends its last decisions, because other servers may lack them. Each process draws its own `life`,
// so the coordinator notices a server that has restarted and lost its shard.
struct Register {
  std::uint64_t life = 0;
  std::string address;
  // The server has carried out this decision. `version` and `standing` are the result.
  std::uint64_t decided = 0;
  Version version = 0;
  RunProgress standing;
  std::vector<Grant> given = {};  // They are sorted by node.
  bool operator==(const Register&) const = default;
};

// These are the fields of optim::OptimizerConfig.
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

// What a worker was computing when it lost its coordinator. A new one lets it go on with that.
struct InFlight {
  // The last one or two that it has begun, in order. `used`: samples of its life before that step.
  std::vector<Lease> steps;
  std::vector<Range> samples;  // all that it was given, from the first of these steps on
  std::uint64_t used = 0;      // samples of its life that it has computed
  bool is_local = false;       // PushMaker::makes_local_steps()
  bool operator==(const InFlight&) const = default;
};

// Worker or evaluator to coordinator. attempt grows each time this process joins anew.
struct Join {
  std::uint64_t life = 0;
  std::uint64_t attempt = 0;
  std::uint64_t parameter_count = 0;  // floats in the flat parameter vector
  std::uint64_t dataset_size = 0;     // training samples; 0 from an evaluator
  std::vector<Tensor> tensors;        // of the flat vector, in order; none from an evaluator
  std::string inputs;                 // how the model's inputs are made, for who loads it later
  std::uint64_t reads_ahead = 0;      // samples that it loads before it computes them
  // A hash of parameters that do not travel, as nobody trains them: they must be the same
  // everywhere.
  std::string untrained;
  // How the servers are to move each group of parameters (Tensor). None: as the run says.
  std::vector<OptimizerConfig> rules;
  // What a script asks for, whatever the run's configuration says. Empty, null: as it says. 0:
  // "auto".
  std::string policy;
  std::optional<std::uint64_t> local_steps;
  // JSON: where the script began (`epoch`, `step`, and `schedules`: steps of each scheduler), and
  // its `batch_size` in samples, or null.
  std::string start;
  // The script ends at this step, counted as `step` of start. All workers meet there, as at the end
  // of an epoch. 0: it does not say.
  std::uint64_t max_steps = 0;
  bool has_trained = false;  // a script, in an earlier life: its optimizer has a state of its own
  InFlight in_flight = {};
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

// Every process derives the same coefficients of the run's gradient code from these fields.
struct Coding {
  std::string spec;  // coding::make_run_code() parses it. It is empty without a code.
  std::uint32_t workers = 0;
  std::uint64_t seed = 0;
  bool operator==(const Coding&) const = default;
};

// Coordinator to worker or evaluator: your life in this run, and where the shards are, in order. If
// that is the life of Join::in_flight, the worker goes on with its steps.
struct Welcome {
  std::uint64_t attempt = 0;  // of the Join that this answers
  Incarnation incarnation = 0;
  std::vector<Shard> shards;
  bool initialise = false;  // you give the servers their first parameters
  std::uint64_t seed =
      0;  // of the order of the samples (SampleOrder), and of all chance in a batch
  Coding coding;
  // With local steps: the worker moves the model by this rule, and pushes what has changed. No
  // name: the worker pushes gradients.
  OptimizerConfig local;
  Compression compression = Compression::Float32;
  std::string start;  // of the run's first worker, as Join
  bool operator==(const Welcome&) const = default;
};

// The coordinator tells a worker that its incarnation has ended, so the worker must join again.
// Incarnation 0 means that the run refuses this worker for good.
struct Expelled {
  Incarnation incarnation = 0;
  std::string why;
  bool operator==(const Expelled&) const = default;
};

// The coordinator assigns a shard and its optimizers to a server.
struct Configure {
  std::uint64_t begin = 0;
  std::uint64_t count = 0;
  std::vector<OptimizerConfig> rules;  // Each group of parameters has one.
  std::vector<ShardPart> parts;        // The shard consists of these parts, in order.
  Coding coding;
  // A low-rank code cuts shards between tensors. Then these are the shard's tensors, and
  // `first_tensor` is the index of the first one in the model. With Int8 and LowRank compression
  // they are the shard's matrices.
  std::vector<TensorShape> tensors;
  std::uint64_t first_tensor = 0;
  Compression compression = Compression::Float32;
  bool operator==(const Configure&) const = default;
};

// A worker sends a server the shard's initial parameters as the payload. Only the first such
// message counts. When a run resumes, the coordinator sends it, and the optimizer's vectors follow
// the parameters.
struct Initialise {
  Version version = 0;
  std::vector<float> scalars;  // These are the optimizer's scalars.
  RunProgress standing = {};   // The checkpoint had this progress.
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
// shards. The coordinator also gets the optimizer's state, laid out as in Initialise.
struct Parameters {
  Incarnation incarnation = 0;
  Step step = 0;
  Version version = 0;
  // Under a low-rank code, the worker pushes each tensor of the shard with these ranks.
  std::vector<Ranks> ranks;
  std::vector<float> scalars;
  bool operator==(const Parameters&) const = default;
};

// A worker or the evaluator asks a server to send the parameters of that step again.
struct Pull {
  Incarnation incarnation = 0;
  Step step = 0;
  bool operator==(const Pull&) const = default;
};

// Worker to server, payload: the gradient's part for this shard.
struct Push {
  PushId push;
  // Of its lease, so many samples are in the gradient's mean; what it did not use goes back. 0: the
  // batch could not be computed (Progress says why), or its gradient is not finite; no payload.
  std::uint64_t samples = 0;
  std::uint64_t mixing = 0;  // hash of what it is sketched with (coding::Sketcher); 0: nothing is
  // In the mean of an update; 0: as much as its samples. A change has grown with each local step,
  // so it weighs as much as the batch of one.
  std::uint64_t weight = 0;
  // Of each group of parameters: the update's learning rate is multiplied by it. None: by 1.
  std::vector<float> rates;
  std::uint64_t failed = 0;  // with local steps: samples that it has used for nothing, after those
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

// A server tells the coordinator that it holds a push. `samples` and `failed` come from the Push.
// `decided` and `repeated` save a separate Decided.
struct Held {
  PushId push;
  std::uint64_t samples = 0;
  std::uint64_t decided = 0;
  std::uint64_t repeated = 0;
  std::uint64_t failed = 0;
  bool operator==(const Held&) const = default;
};

// These coefficients replace the configured momentum for one update (algo/optim/momentum.h). With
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
  // This is the total weight. An update of weight 0 changes nothing, but counts as a version.
  std::uint64_t weight = 0;
  std::uint64_t largest = 0;  // This is the largest weight of one push.
  float lr = 0;               // This is the learning rate of a whole superstep, times `share`.
  float share = 0;            // The update has this share of its superstep's planned samples.
  std::optional<Momentum> momentum;  // Without it, the configured momentum applies.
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
  std::uint64_t done = 0;  // Every server has carried out the decisions up to this number.
  RunProgress standing;    // This is the progress after the decision.
  bool operator==(const Decide&) const = default;
};
// A server reports that it has carried out all decisions up to `number`, unless a Held says so
// soon.
struct Decided {
  std::uint64_t number = 0;
  std::uint64_t repeated = 0;  // This many pushes have arrived twice so far.
  bool operator==(const Decided&) const = default;
};

// Worker to coordinator, after each batch: for people, and so that the coordinator knows how many
// local steps the worker has made. Lost ones are not repeated.
struct Progress {
  Incarnation incarnation = 0;
  Step step = 0;
  float loss = 0;
  std::uint64_t compute_nanoseconds = 0;
  std::uint64_t pushed_bytes = 0;  // payload bytes of this step, repeated ones included
  std::uint64_t pulled_bytes = 0;
  std::string problem;            // why the batch could not be used; else empty
  std::uint64_t local_steps = 1;  // since the last push
  std::uint64_t samples = 0;      // that it has used in this life
  // Time without work since the last Progress, because parameters or samples were missing.
  std::uint64_t waited_nanoseconds = 0;
  bool operator==(const Progress&) const = default;
};

// Worker to coordinator: I wait for this step, and have no lease for it; or I am in it, and have
// used all samples.
struct Ask {
  Incarnation incarnation = 0;
  Step step = 0;
  std::uint64_t local_steps = 0;  // made of it
  std::uint64_t samples = 0;      // used in this life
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

struct Ping {
  std::uint64_t number = 0;
  bool operator==(const Ping&) const = default;
};
struct Pong {
  std::uint64_t number = 0;
  bool operator==(const Pong&) const = default;
};

// A process tells the coordinator that it cannot go on.
struct Failed {
  ExitCode exit_code = ExitCode::Bug;
  std::string why;
  bool operator==(const Failed&) const = default;
};
// A worker tells the coordinator that it leaves on purpose.
struct Goodbye {
  bool has_pushed = false;  // Every server holds the worker's last push, which still counts.
  bool operator==(const Goodbye&) const = default;
};
// The coordinator tells all processes that the run is over.
struct Finish {
  ExitCode exit_code = ExitCode::Ok;  // This is the run's code. The receiver itself ends with Ok.
  std::string why;
  bool operator==(const Finish&) const = default;
};

// ---- low-rank codes: when a step's ranks were not enough ----

// A server asks a worker for more of a push's sketch: for each tensor of the shard, the ranks
// `from` to `to`. The push itself may still be travelling. The server repeats the request until it
// can decode the sum.
struct Extend {
  PushId push;
  std::uint32_t round = 0;  // The push itself was round 0.
  std::vector<Ranks> from;
  std::vector<Ranks> to;
  // The server decodes the gradients of this version. A worker that pulled late has another one.
  Version version = 0;
  bool operator==(const Extend&) const = default;
};
// A worker answers Extend. The payload holds the requested numbers.
struct Extension {
  PushId push;
  std::uint32_t round = 0;
  bool operator==(const Extension&) const = default;
};

// ---- local steps: the optimizer's state is the workers' ----

// The coordinator asks a worker for the state of its optimizer, for a checkpoint.
struct KeepOptimizer {
  Incarnation incarnation = 0;
  std::uint64_t number = 0;  // This numbers the checkpoint.
  bool operator==(const KeepOptimizer&) const = default;
};
// A worker answers KeepOptimizer with this message, and the coordinator passes it to workers that
// join. The payload is the state in the worker's own format, or null if the optimizer has none.
struct OptimizerState {
  Incarnation incarnation = 0;
  std::uint64_t number = 0;
  bool operator==(const OptimizerState&) const = default;
};

// ---- a run whose first host is lost ----

// The coordinator tells a worker on another host the run's progress at `version`. The servers send
// that version to the worker now, so its host can resume the run from there.
struct CommitMarker {
  Version version = 0;
  RunProgress standing;
  std::uint64_t local_steps = 1;  // A worker makes this many steps between two merges.
  bool operator==(const CommitMarker&) const = default;
};

// ---- replicas ----

// A server sends its whole state to its replica, with a payload as in Initialise. It then forwards
// the pushes that it holds, and each later Push and Decide.
struct Copy {
  Register server;
  Configure configure;
  std::vector<float> scalars;  // These are the optimizer's scalars.
  std::vector<Decide> last;    // Other servers may not have carried these out yet.
  bool operator==(const Copy&) const = default;
};

// A message's position in this list, from 1, is its type number on the wire.
using Message = std::variant<Register, Join, Welcome, Expelled, Configure, Initialise, Initialised,
                             Ready, Lease, Parameters, Pull, Push, PushAck, PushQuery, PushMissing,
                             PushRefused, Dropped, Held, Decide, Decided, Progress, Ask, Evaluate,
                             Evaluated, Ping, Pong, Failed, Goodbye, Finish, Extend, Extension,
                             KeepOptimizer, OptimizerState, Copy, CommitMarker>;

// Returns the name of the struct, such as "Push".
std::string_view name_of(const Message& message);

// A reader of frames checks these limits before it allocates memory.
struct Limits {
  std::uint32_t head_bytes = 16U << 20U;       // This limits one encoded message.
  std::uint64_t payload_bytes = 16ULL << 30U;  // This limits the size of a shard.
};

}  // namespace paceline::protocol
