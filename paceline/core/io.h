#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <variant>
#include <vector>

#include "paceline/base/bytes.h"
#include "paceline/base/exit_code.h"
#include "paceline/base/ids.h"
#include "paceline/base/time.h"
#include "paceline/core/checkpoint.h"
#include "paceline/protocol/messages.h"

// What goes into a role and what comes out. A role is a pure state machine:
//
//   Outputs step(Time now, const Input& input)
//
// node/ drives it with a clock and sockets, sim/ with virtual ones. `now` never goes back.
// Outputs are carried out in the order given.
namespace paceline::core {

class PushMaker;  // push.h

// ---- inputs ----

struct Started {};  // the first one

struct Received {
  NodeId from;  // proven by the connection's handshake
  protocol::Message message;
  Payload payload;  // null where there is none
};

// A link to that node is up (each time it is), or broken. Whoever gave Connect is reconnected by
// the driver until told otherwise; the other side just sees links come and go. A link that carries
// nothing although there is something to carry breaks within kLinkTimeout on both sides.
struct PeerUp {
  NodeId node;
};
struct PeerDown {
  NodeId node;
  std::string why;
  bool refused = false;  // it, or we, could not read what was sent: a new link may not help
};
inline constexpr Duration kLinkTimeout = std::chrono::seconds(15);

// Ticks that far apart mean that this process itself was frozen (SIGSTOP, a laptop's lid): what the
// others said meanwhile is yet to be read, so nobody is silent.
inline constexpr Duration kFrozen = std::chrono::seconds(3);

enum class TimerId : std::uint8_t { Tick, StepFloor, Policy };
inline constexpr std::size_t kTimers = 3;
struct TimerFired {
  TimerId id;
};

// What is pushed of one shard.
struct PushPart {
  Payload payload;
  std::uint64_t mixing = 0;  // as protocol::Push
};
// To a worker: what it asked for with Compute.
struct GradientComputed {
  Step step = 0;
  std::optional<float> loss;    // mean over the samples; null: no gradient was computed
  std::uint64_t samples = 0;    // that the push stands for; 0: there is none, `problem` says why
  std::uint64_t weight = 0;     // as protocol::Push
  std::vector<PushPart> parts;  // a shard each; none after a local step that is not the last
  std::string problem;
  std::string error;              // not empty: the worker cannot go on, and why
  Duration took{};                // 0: since it was asked for
  Duration waited{};              // before, for the run; 0: as long as nothing was asked for
  std::vector<float> rates = {};  // as protocol::Push
  std::uint64_t declined = 0;  // samples of the batch, if the script has ended before it. No parts
};
// To a worker: what it asked for with ComputeMore.
struct MoreComputed {
  std::uint32_t server = 0;
  protocol::Extension answer;
  Payload payload;    // null: there is no more
  std::string error;  // as above
};
// To a worker: what it asked for with ReadOptimizer. Null: it has no state.
struct OptimizerRead {
  std::uint64_t number = 0;
  Payload state;
};
// To an evaluator: what it asked for with Measure.
struct Measured {
  std::uint64_t number = 0;
  double accuracy = 0;
  double loss = 0;
  std::string error;
};

// To the coordinator: a checkpoint of a run that goes on is written, or why not.
struct Saved {
  std::string problem;  // empty: none
};

// To the coordinator: somebody waits for a checkpoint.
struct SaveNow {};

// To the coordinator: the launcher saw that process end.
struct ProcessDied {
  NodeId node;
  int exit_code = 0;
  int signal = 0;        // 0: none
  std::string cause;     // for people, with what to do: "killed by signal 9 (SIGKILL)"
  bool returns = false;  // the launcher starts it again
};

// To the coordinator: another host brings so many workers, which have the next numbers. Nobody
// waits for them.
struct SlotsAdded {
  std::uint32_t workers = 0;
};

// To the coordinator: this host reaches half of the run's hosts at most, and the others may train
// on without it. So it saves the model and applies nothing, until that is over.
struct Minority {
  bool is_minority = false;
};

// To a server's replica: the server is dead, go on in its place.
struct TakeOver {};

struct StopRequested {
  ExitCode exit_code = ExitCode::Interrupted;
  std::string why;      // "Ctrl+C"
  bool drains = false;  // a worker: first it finishes the step that it is in, and pushes
  bool keeps = false;   // a worker that has a cached model (cached_model.h): first it is written
  bool stays = false;   // a worker says goodbye, but lives until the run ends
  std::optional<ExitCode> run_exit_code = {};  // It is set if the whole run has ended.
};

using Input = std::variant<Started, Received, PeerUp, PeerDown, TimerFired, GradientComputed,
                           Measured, ProcessDied, SlotsAdded, StopRequested, MoreComputed,
                           OptimizerRead, Saved, TakeOver, SaveNow, Minority>;

// ---- outputs ----

struct Send {
  NodeId to;
  protocol::Message message;
  Payload payload;  // null: none
};

// Reach that node and keep the link up.
struct Connect {
  NodeId node;
  std::string address;
};
// Drop the link to a node that is no longer wanted.
struct Disconnect {
  NodeId node;
};

// One timer an id: setting it again moves it.
struct SetTimer {
  TimerId id;
  Time at{};
};

// Worker: compute a batch of that step and, if it is the last one, the push, on another thread:
// maker->make(). Answered with GradientComputed.
struct Compute {
  Step step = 0;
  // Positions in the run's stream: the batch of this step; under a code the superstep, `batch` for
  // each partition.
  std::uint64_t begin = 0;
  std::uint64_t count = 0;  // 0: the push alone, of the local steps so far
  std::uint64_t batch = 1;
  std::uint32_t gradients = 1;      // that are computed for it, one after the other
  bool is_last = true;              // a push follows, and not another local step
  float lr = 0;                     // of a local step with a full batch
  std::vector<Payload> parameters;  // a shard each; none: go on from the last local step
  bool keeps = false;               // on top of them, what it has changed since its last push
  std::vector<protocol::Parameters> heads;  // what came with them
  std::shared_ptr<PushMaker> maker;
};
// Worker: a server asks for more of the last push: maker->more(), on the same thread. Answered with
// MoreComputed. Never while a gradient is being computed.
struct ComputeMore {
  std::uint32_t server = 0;
  protocol::Extend question;
  std::shared_ptr<PushMaker> maker;
};
// Worker, with local steps, on the same thread: the state of its optimizer. Answered with
// OptimizerRead. Never while a gradient is being computed.
struct ReadOptimizer {
  std::uint64_t number = 0;
  std::shared_ptr<PushMaker> maker;
};
// Worker: its optimizer goes on from that state. Before its first Compute.
struct WriteOptimizer {
  Payload state;
  std::shared_ptr<PushMaker> maker;
};
// Worker: nobody wants the push of that step any more: stop between two layers. GradientComputed
// still comes.
struct Cancel {
  Step step = 0;
};
// Evaluator: measure those parameters and answer with Measured.
struct Measure {
  std::uint64_t number = 0;
  std::vector<Payload> parameters;
};
// Worker that initialises: fill the shards with the model's first parameters, at once. Behind them
// is room for what Trainer::optimizer_start() has.
struct MakeInitial {
  std::vector<MutablePayload> parameters;
};

enum class Level : std::uint8_t { Debug, Info, Warning, Error };
struct Log {
  Level level = Level::Info;
  std::string text;
};

// Coordinator, or a server with a journal: one line for a file of the run's folder.
struct Record {
  enum class File : std::uint8_t { Decisions, Metrics, Journal };
  File file = File::Decisions;
  std::string line;  // JSON, without the end of line
};

// Coordinator, or a worker that has a cached model: write that down. The last one comes before the
// last evaluation, and the process ends only when it is written. The others are answered with
// Saved.
struct Save {
  enum class When : std::uint8_t { Running, Stopped, Complete };
  When when = When::Running;
  Checkpoint checkpoint;
  std::string policy = {};  // that the script asked for; empty: the configured one
};

// Server: whether its replica could take its place now. Told before anything that hangs on it.
struct Replicated {
  bool is_replicated = false;
};

// The role is done, and the process ends with this code.
struct Stop {
  ExitCode exit_code = ExitCode::Ok;
  std::string why;
  // If the whole run has ended, the driver adds the run's own code here. Roles leave it empty.
  std::optional<ExitCode> run_exit_code = {};
};

using Output =
    std::variant<Send, Connect, Disconnect, SetTimer, Compute, ComputeMore, Cancel, Measure,
                 MakeInitial, Log, Record, Save, Stop, ReadOptimizer, WriteOptimizer, Replicated>;
using Outputs = std::vector<Output>;

}  // namespace paceline::core
