#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <variant>
#include <vector>

#include "paceline/base/bytes.h"
#include "paceline/base/exit_code.h"
#include "paceline/base/ids.h"
#include "paceline/base/time.h"
#include "paceline/core/checkpoint.h"
#include "paceline/core/machine.h"
#include "paceline/core/table.h"
#include "paceline/core/topic.h"
#include "paceline/protocol/messages.h"

namespace paceline::parameter_server {
class GradientEncoder;  // parameter_server/push/push.h
}

// The hard bugs of a distributed run depend on the order of messages, timeouts and deaths. A live
// test rarely meets such an order, and cannot repeat it. So no role touches a socket, a clock or a
// file, and the simulator can replay any of its runs from a seed.
//
// This file defines the inputs and outputs of a role. A role is a pure state machine:
//
//   Outputs step(Time now, const Input& input)
//
// runtime/ drives it with a clock and sockets, and sim/ with virtual ones. `now` never goes back.
// The driver carries out the outputs in their order.
namespace paceline::core {

// ---- inputs ----

struct Started {};  // A role's first input.

struct Received {
  NodeId from;  // The sender, as proven by the connection's handshake.
  protocol::Message message;
  Payload payload;     // Null if the message has none.
  Duration arrival{};  // Time from the payload's first byte to its last one. 0 means unknown.
};

// These two say that a link to the node has come up, or has broken. The driver reconnects the side
// that gave Connect until it gives Disconnect. The other side only sees links come and go. If a
// link has data to carry and carries none, it breaks on both sides within kLinkTimeout.
struct PeerUp {
  NodeId node;
};
struct PeerDown {
  NodeId node;
  std::string why;
  bool refused = false;  // One side could not read a message, so a new link may not help.
};
inline constexpr Duration kLinkTimeout = std::chrono::seconds(15);

// Silence after which a peer counts as stalled, because it has missed several heartbeats.
inline constexpr Duration kMaxHeartbeatGap = std::chrono::seconds(3);

// This process was frozen since the role's last step. The role's time leaves that out (clock.h).
struct Resumed {
  Duration freeze{};
};

enum class TimerId : std::uint8_t { Tick, StepFloor, Wake, Update };
inline constexpr std::size_t kTimers = 4;
struct TimerFired {
  TimerId id;
};

// A push has one part for each shard.
struct PushPart {
  Payload payload;
  std::uint64_t mixing = 0;  // Hash of a sketch's sketcher. 0 for other pushes.
  CompressionSpec compression = {};
  std::uint64_t row_bytes = 0;  // See protocol::Push.
};
// A worker gets this answer to Compute.
struct GradientComputed {
  Step step = 0;
  std::optional<float> loss;    // The samples' mean, or null without a gradient.
  std::uint64_t samples = 0;    // Samples in the push. If 0, `problem` says why.
  std::vector<PushPart> parts;  // [shards]
  std::string problem;
  std::string error;  // Why the worker cannot go on, or empty.
  Duration took{};    // With 0 the worker takes the time since its Compute.
  std::vector<protocol::Hyperparameters> hyperparameters = {};  // [groups], or empty
  double norm = 0;                                              // See protocol::Push::norm.
  protocol::Reduction reduction = {};
  std::vector<protocol::Finding> findings = {};  // All of the trainer's, oldest first.
  float failed_loss = 0;                         // See BatchRequest::failed_loss.
};
// A worker gets this answer to Encode.
struct Encoded {
  PushId push;
  GradientComputed computed;
};
// A worker gets this answer to ComputeMore.
struct MoreComputed {
  std::uint32_t server = 0;
  protocol::Extension answer;
  Payload payload;    // Null if the worker has no more to send.
  std::string error;  // Why the worker cannot go on, or empty.
};
// An evaluator gets this answer to Measure.
struct Measured {
  std::uint64_t number = 0;
  std::optional<double> accuracy = {};
  std::optional<double> loss = {};
  std::vector<double> recall = {};
  std::string error;
};

// The coordinator gets this answer to a Save during training.
struct Saved {
  std::string problem;        // Why the checkpoint was not written, or empty.
  std::string sha256 = {};    // Hash of the parameters, after the last Save of a replica.
  bool is_best = false;       // It answers Save::When::Best.
  bool has_diverged = false;  // The weights have failed Save::needs_check.
};

// Asks the coordinator for a checkpoint now, because somebody waits for one.
struct SaveNow {};

// The agent tells the coordinator that a process has ended.
struct ProcessDied {
  NodeId node;
  int exit_code = 0;
  int signal = 0;        // 0 if the process exited.
  std::string cause;     // For people: "killed by signal 9 (SIGKILL)".
  bool returns = false;  // Its agent starts the process again.
  // Samples of the pass in which it ran out of memory. 0 means unknown.
  std::optional<std::uint64_t> out_of_memory = {};
};

// The coordinator learns which hosts the run has now.
struct MachinesChanged {
  std::vector<Machine> machines;
};

// The coordinator may act until this real time. After that another host may lead (core/leased.h).
struct LeaseRenewed {
  Time until{};
};

// A worker learns whether its script is the main one, which prints and saves.
struct MainChanged {
  bool is_main = false;
};

// The script of a parameter server's worker has a message for the run.
struct FromScript {
  protocol::Message message;
  Payload payload = nullptr;
};

struct StopRequested {
  ExitCode exit_code = ExitCode::Interrupted;
  std::string why;           // "Ctrl+C"
  bool drains = false;       // A worker first finishes its step, and pushes.
  bool saves_cache = false;  // A worker first writes its cached model (cached_model.h).
  bool stays = false;        // The run goes on. Its coordinator moves it to other servers.
  std::optional<ExitCode> run_exit_code = {};  // Set if the whole run has ended.
};

using Input = std::variant<Started, Received, PeerUp, PeerDown, TimerFired, GradientComputed,
                           Measured, ProcessDied, StopRequested, MoreComputed, FromScript, Saved,
                           SaveNow, MachinesChanged, LeaseRenewed, MainChanged, Resumed, Encoded>;

// ---- outputs ----

struct Send {
  NodeId to;
  protocol::Message message;
  Payload payload;  // Null if the message has none.
};

// The driver connects to the node, and keeps the link up.
struct Connect {
  NodeId node;
  std::string address;
};
// The driver closes the link to the node, and does not reconnect.
struct Disconnect {
  NodeId node;
};

// Each id has one timer, so setting it again moves it. After a freeze it may fire early.
struct SetTimer {
  TimerId id;
  Time at{};
};

// A worker asks the compute thread to call encoder->make(). That computes the step's push.
// The answer is GradientComputed.
struct Compute {
  Step step = 0;
  // The step's batch, as positions of the run's stream. Under a code they are the whole superstep,
  // and each partition has `batch` of them.
  std::uint64_t begin = 0;
  std::uint64_t count = 0;
  std::uint64_t batch = 1;
  std::uint32_t gradients = 1;              // Number of gradients to compute, one after the other.
  std::vector<Payload> parameters;          // [shards] Their dense values.
  std::vector<protocol::Parameters> heads;  // The messages that brought `parameters`.
  std::shared_ptr<parameter_server::GradientEncoder> encoder;
  // A driver may set this. The encoder calls it when a shard's payload is final from that byte on.
  std::function<void(std::uint32_t shard, Payload, std::size_t offset)> send_ahead = {};
  // [shards] The servers' own values, if they have sent those beside quantized `parameters`.
  std::vector<Payload> exact_parameters = {};
  double share = 1;  // Share of a batch's samples that each gradient covers.
  std::vector<Table> tables = {};
  // [shards] or empty. The gradient is the input of another kernel, and is not sent itself.
  std::vector<bool> unsent = {};

  bool is_unsent(std::size_t shard) const { return shard < unsent.size() && unsent[shard]; }
};
// A server wants more of the last push, so the worker asks the compute thread to call
// encoder->more(). The answer is MoreComputed. A worker never asks while a gradient is being
// computed.
struct ComputeMore {
  std::uint32_t server = 0;
  protocol::Extend question;
  std::shared_ptr<parameter_server::GradientEncoder> encoder;
};
// A worker that computes ahead asks for this call, on another thread than that of its next pass.
// The result is the answer.
struct Encode {
  std::function<Encoded()> run;
};
// A server asks its compute thread to call this. TimerId::Wake fires afterwards.
struct Decode {
  std::function<void()> run;
};
// A worker stops this step between two layers, because nobody wants its push any more.
// GradientComputed still comes.
struct Cancel {
  Step step = 0;
};
// An evaluator asks the driver to measure these parameters. The answer is Measured.
struct Measure {
  std::uint64_t number = 0;
  std::vector<Payload> parameters;
};
// The worker that initialises the servers asks the driver to fill the shards with the model's first
// parameters, at once. Behind them is room for the vectors of Trainer::optimizer_start().
struct MakeInitial {
  std::vector<MutablePayload> parameters;
};

enum class Level : std::uint8_t { Debug, Info, Warning, Error };
struct Log {
  Level level = Level::Info;
  std::string text;
  Topic topic = {};
};

// The coordinator appends one line to a file of the run's folder.
struct Record {
  enum class File : std::uint8_t { Decisions, Metrics };
  File file = File::Decisions;
  std::string line;  // JSON without a newline.
};

// The coordinator, or a worker with a cached model, asks the driver to write a checkpoint. The last
// Save comes before the last evaluation, and the process ends only when it is written. The driver
// answers the others with Saved. With When::Best it replaces the run's best model, which has only
// weights and is no checkpoint to resume from.
struct Save {
  enum class When : std::uint8_t { Running, Stopped, Complete, Best };
  When when = When::Running;
  Checkpoint checkpoint;
  // The writer first calls check_finite(), and writes nothing if that fails. So the role's thread
  // makes no pass over the weights.
  bool needs_check = false;

  bool is_last() const { return when == When::Stopped || when == When::Complete; }
};

// A coordinator may end although the run goes on. It then tells its peers nothing, and its agent
// starts the successor. With ExitCode::Ok the change is planned, and does not count as a restart.
enum class Successor : std::uint8_t {
  None,         // The run is over.
  Coordinator,  // A new coordinator leads the same servers.
  Generation,   // A shard is lost, so new servers begin from the best model that is left.
};

// Why lockstep's coordinator has ended a run. Programs such as the simulator's checkers read this
// instead of Stop::why, so a new wording cannot change what they decide.
enum class StopCause : std::uint8_t {
  Other,
  Requested,     // The agent has sent StopRequested, for example because the main script failed.
  NoWorkerLeft,  // All workers are gone, and none will come back.
  PhaseLost,     // The run needs a script that cannot reach the current phase (ADR 21).
  ResultLost,    // The workers with the last model were lost before the coordinator had a copy.
};

// The role is done, and the process ends with this code.
struct Stop {
  ExitCode exit_code = ExitCode::Ok;
  std::string why;
  // The run's own code, which the driver adds if the whole run has ended. Roles leave it empty.
  std::optional<ExitCode> run_exit_code = {};
  Successor successor = Successor::None;
  StopCause cause = StopCause::Other;
};

inline Stop failed_stop(std::string why, StopCause cause = StopCause::Other) {
  return {.exit_code = ExitCode::Failed, .why = std::move(why), .cause = cause};
}

using Output = std::variant<Send, Connect, Disconnect, SetTimer, Compute, ComputeMore, Cancel,
                            Measure, MakeInitial, Log, Record, Save, Stop, Decode, Encode>;
using Outputs = std::vector<Output>;

}  // namespace paceline::core
