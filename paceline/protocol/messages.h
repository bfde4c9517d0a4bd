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

// ---- into the run ----

// Positions in the run's stream of samples that follow each other.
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

// Who gets the parameters once the updates are made.
struct Recipient {
  NodeId node;
  Incarnation incarnation = 0;
  Step step = 0;
  bool operator==(const Recipient&) const = default;
};

// What a server last gave to a worker or the evaluator.
struct Grant {
  Recipient recipient;
  Version version = 0;      // of the parameters
  bool is_decided = false;  // the push of that step
  bool is_over = false;     // a later push of that worker was dropped: this life has ended
  bool operator==(const Grant&) const = default;
};

// What a policy has learned of a run, whoever its workers are.
struct PolicyState {
  std::uint64_t superstep = 1;  // as sync::State
  std::uint64_t transfer_nanoseconds = 0;
  double staleness = 0;  // of the last pushes, in updates (optim::MeanStaleness)
  double behind = 0;     // the same in supersteps
  bool operator==(const PolicyState&) const = default;
};

// Where the run stands after a decision. The servers keep it for a coordinator that takes over.
struct RunProgress {
  std::uint64_t samples = 0;  // applied
  std::uint64_t samples_skipped = 0;
  std::vector<Range> settled;  // positions of both
  PolicyState policy = {};
  bool operator==(const RunProgress&) const = default;
};

// Server to coordinator: I am here, others reach me at that address. Said again after each
// reconnection; the last decisions follow, as some servers may not have them. life: drawn once a
// process, so that one that lost its shard is not taken for the old.
struct Register {
  std::uint64_t life = 0;
  std::string address;
  std::uint64_t decided = 0;  // the last decision that it has carried out, and what came of it
  Version version = 0;
  RunProgress standing;
  std::vector<Grant> given = {};  // by node
  bool operator==(const Register&) const = default;
};

// An update rule: the fields of optim::OptimizerConfig.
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

// Where a part of the flat parameter vector lives.
struct Shard {
  std::uint32_t server = 0;
  std::string address;
  std::uint64_t begin = 0;  // first float
  std::uint64_t count = 0;  // floats
  bool operator==(const Shard&) const = default;
};

// The gradient code of the run: with its spelling, the number of workers and the seed everybody
// makes the same coefficients.
struct Coding {
  std::string spec;  // as coding::make_run_code() reads it; empty: no code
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

// Coordinator to worker: you are not in the run (any more); join again. why: in words.
// incarnation 0: you never will be, do not come back.
struct Expelled {
  Incarnation incarnation = 0;
  std::string why;
  bool operator==(const Expelled&) const = default;
};

// Coordinator to server: your shard and its update rules.
struct Configure {
  std::uint64_t begin = 0;
  std::uint64_t count = 0;
  std::vector<OptimizerConfig> rules;  // of each group of parameters
  std::vector<ShardPart> parts;        // what the shard is made of, in order
  Coding coding;
  // Under a low-rank code, which cuts shards between tensors: those of this one, and how many of
  // the model's are before them. Under Int8 and LowRank: the matrices that lie there.
  std::vector<TensorShape> tensors;
  std::uint64_t first_tensor = 0;
  Compression compression = Compression::Float32;
  bool operator==(const Configure&) const = default;
};

// Worker to server, payload: the shard's first parameters. The first one counts. If the run goes on
// from a checkpoint, they come from the coordinator, and behind them the numbers that the optimizer
// keeps for each parameter.
struct Initialise {
  Version version = 0;
  std::vector<float> scalars;  // what it keeps for all of them
  RunProgress standing = {};   // of the checkpoint
  bool operator==(const Initialise&) const = default;
};
// Server to whoever initialised it, and to the coordinator: the shard has its first parameters.
struct Initialised {
  bool operator==(const Initialised&) const = default;
};

// Worker to coordinator: every server is reached, I can start.
struct Ready {
  Incarnation incarnation = 0;
  bool operator==(const Ready&) const = default;
};

// ---- the life of a gradient ----

// Server to worker, evaluator or coordinator, payload: the shard at `version`, for that step. All
// of them together let a worker begin it. The coordinator gets the optimizer's state too, as in
// Initialise.
struct Parameters {
  Incarnation incarnation = 0;
  Step step = 0;
  Version version = 0;
  std::vector<Ranks> ranks;  // under a low-rank code: of each of the shard's tensors, to be pushed
  std::vector<float> scalars;
  bool operator==(const Parameters&) const = default;
};

// Worker or evaluator to server: send me the parameters of that release (again).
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
// Server to worker, when asked: I hold it, or have dealt with it already. (Unasked, the parameters
// of the next step say so.)
struct PushAck {
  PushId push;
  bool operator==(const PushAck&) const = default;
};
// Worker to server: do you hold it? Answered by PushAck or PushMissing. (A link keeps its order, so
// a push that is still under way is there before the question, and never sent twice.)
struct PushQuery {
  PushId push;
  bool operator==(const PushQuery&) const = default;
};
struct PushMissing {
  PushId push;
  bool operator==(const PushMissing&) const = default;
};
// Server to worker: I will never take that; why in words (a gradient of the wrong size).
struct PushRefused {
  PushId push;
  std::string why;
  bool operator==(const PushRefused&) const = default;
};
// Coordinator to worker: that push was not and will not be applied.
struct Dropped {
  PushId push;
  bool cancelled = false;  // nobody waits for it: go on with the next step, and ask for it
  bool operator==(const Dropped&) const = default;
};

// Server to coordinator: I hold that push. Also says what Decided says.
struct Held {
  PushId push;
  std::uint64_t samples = 0;  // as the push says
  std::uint64_t decided = 0;
  std::uint64_t repeated = 0;
  std::uint64_t failed = 0;  // as the push says
  bool operator==(const Held&) const = default;
};

// Instead of the configured momentum: w <- w - lr (carried v + displaced d), v <- kept v + entered
// d, d being the gradient (algo/optim/momentum.h).
struct Momentum {
  float carried = 0;
  float displaced = 1;
  float kept = 0;
  float entered = 1;
  bool operator==(const Momentum&) const = default;
};
// One update: the mean of these gradients, by their weights and summed in the order given, moves
// the shard with lr. Under a code the sum over all partitions is decoded from the pushes.
//
// Each is multiplied by weight / largest, so that equal batches are just added up, and the mean is
// the sum over (weight of all / largest): the same numbers with a code and without.
struct Update {
  std::vector<PushId> pushes;
  std::uint64_t weight = 0;   // of all; 0: there is nothing to apply, but it counts as a version
  std::uint64_t largest = 0;  // weight of one
  float lr = 0;               // of the samples that are here: lr of a whole superstep times share
  float share = 0;            // of the samples that its superstep was planned to have, 0 to 1
  std::optional<Momentum> momentum;  // null: the configured one
  bool operator==(const Update&) const = default;
};
// Coordinator to server, and back to a coordinator that takes over: the `number`th decision,
// counted from 1. Servers carry them out strictly by number: so the version after it is the same on
// every shard.
struct Decide {
  std::uint64_t number = 0;
  std::vector<Update> updates;
  std::vector<PushId> drop;
  std::vector<Recipient> recipients;
  std::uint64_t done = 0;  // every server has carried out all up to that one
  RunProgress standing;    // after this one
  bool operator==(const Decide&) const = default;
};
// Server to coordinator: done with all decisions up to this one. Sent when no Held says so soon.
struct Decided {
  std::uint64_t number = 0;
  std::uint64_t repeated = 0;  // pushes that came again so far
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

// Coordinator to evaluator: measure that version; its parameters come as Parameters with this step.
struct Evaluate {
  std::uint64_t number = 0;
  Version version = 0;
  bool skip_older = false;  // those that were asked for before and have not begun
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
// Worker to coordinator: I leave of my own will.
struct Goodbye {
  bool has_pushed = false;  // every server holds its last push: that one counts
  bool operator==(const Goodbye&) const = default;
};
// The coordinator tells all processes that the run is over.
struct Finish {
  ExitCode exit_code = ExitCode::Ok;  // This is the run's code. The receiver itself ends with Ok.
  std::string why;
  bool operator==(const Finish&) const = default;
};

// ---- low-rank codes: when a step's ranks were not enough ----

// Server to worker: of that push, whether it is here or still to come, send the numbers from these
// ranks to those, of each of the shard's tensors. Repeated until a decodable set has answered.
struct Extend {
  PushId push;
  std::uint32_t round = 0;  // of the step; the push itself was 0
  std::vector<Ranks> from;
  std::vector<Ranks> to;
  Version version = 0;  // whose sum that is: a worker that pulled late computes at another
  bool operator==(const Extend&) const = default;
};
// Worker to server, payload: what Extend asked for.
struct Extension {
  PushId push;
  std::uint32_t round = 0;
  bool operator==(const Extension&) const = default;
};

// ---- local steps: the optimizer's state is the workers' ----

// Coordinator to worker: send me the state of your optimizer, for a checkpoint.
struct KeepOptimizer {
  Incarnation incarnation = 0;
  std::uint64_t number = 0;  // of the checkpoint
  bool operator==(const KeepOptimizer&) const = default;
};
// Worker to coordinator, and coordinator to a worker that comes in. Payload: the state, in the
// worker's own format; null: it has none.
struct OptimizerState {
  Incarnation incarnation = 0;
  std::uint64_t number = 0;
  bool operator==(const OptimizerState&) const = default;
};

// ---- a run whose first host is lost ----

// Coordinator to a worker of another host: where the run stands at that version of the model, which
// the servers send to the worker now.
struct CommitMarker {
  Version version = 0;
  RunProgress standing;
  std::uint64_t local_steps = 1;  // between two merges
  bool operator==(const CommitMarker&) const = default;
};

// ---- replicas ----

// Server to its replica: all that it knows. Payload: as in Initialise. Then come the pushes that it
// holds, and from then on each Push and Decide that it takes.
struct Copy {
  Register server;
  Configure configure;
  std::vector<float> scalars;  // as Initialise
  std::vector<Decide> last;    // carried out, and perhaps not yet by other servers
  bool operator==(const Copy&) const = default;
};

// A message's position in this list, from 1, is its type number on the wire.
using Message = std::variant<Register, Join, Welcome, Expelled, Configure, Initialise, Initialised,
                             Ready, Lease, Parameters, Pull, Push, PushAck, PushQuery, PushMissing,
                             PushRefused, Dropped, Held, Decide, Decided, Progress, Ask, Evaluate,
                             Evaluated, Ping, Pong, Failed, Goodbye, Finish, Extend, Extension,
                             KeepOptimizer, OptimizerState, Copy, CommitMarker>;

std::string_view name_of(const Message& message);  // "Push"

// Bounds that every decoder keeps before it takes memory.
struct Limits {
  std::uint32_t head_bytes = 16U << 20U;       // one encoded message
  std::uint64_t payload_bytes = 16ULL << 30U;  // what a shard may weigh
};

}  // namespace paceline::protocol
