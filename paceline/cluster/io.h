#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <variant>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/cluster/messages.h"
#include "paceline/core/io.h"
#include "paceline/core/run_stats.h"

// This file defines the inputs and outputs of an agent. runtime/ carries them out with processes
// and sockets, and sim/ with virtual ones.
namespace paceline::cluster {

// The agent numbers its child processes. It never uses a number twice.
using ChildId = std::uint64_t;

// ---- what a child says ----

struct Listening {};  // Other processes can reach it now.
// The coordinator sends this several times a second, and before each milestone takes effect.
struct Stats {
  std::shared_ptr<const core::RunStats> stats;
};
// The coordinator has written the run's last model.
struct ModelSaved {
  bool is_complete = false;  // The run has trained to its end.
  std::string folder = {};
};
// A worker has written its copy of the model to this host's disk.
struct CacheSaved {
  core::SavedProgress progress;
};
struct CannotStart {
  Error error;
};
// The run refuses this process of a worker.
struct WorkerRefused {
  std::string why;
  bool is_for_good = true;  // Otherwise the run needs a new process.
};
// A script has asked for its first batch.
struct ReachedLoop {};
// A script trains on partitioned data. It continues after the training, like the main script.
struct HoldsPartitions {};
// A script ends with an error of Paceline's own, which names its cause.
struct ScriptRefused {};
// A script makes no more steps. The main worker says so, and stays until the model is saved. The
// others say so only after an exception.
struct ScriptEnded {
  ExitCode exit_code = ExitCode::Ok;
};
// A script ends with an exception.
struct ScriptRaised {
  enum class Kind : std::uint8_t {
    AtStart,  // The script has not joined the run yet.
    Refusal,  // Paceline refuses something that the script has done in the run.
    Other,    // The cause may be the machine's memory or device, or a part of a batch.
  };
  Kind kind = Kind::Other;
  std::string why = {};  // "train.py:20: ValueError: ..."
};
// A script has reached its end by itself. Neither the run nor a signal has cut it short.
struct ScriptFinished {};
// A loop that may count says this after its first step, and again if it misses or repeats an
// iteration. With a wrong count, a script never takes the place of the main one.
struct LoopCounted {
  bool is_right = true;
};
// A script that has become the main one goes on from its training loop in that role. Without this
// event, it may have passed `if paceline.is_main(): save()` as an ordinary worker.
struct ActsAsMain {};
// A script has run out of memory. The size of its pass is in samples, or 0 if unknown.
struct OutOfMemory {
  std::uint64_t samples = 0;
};
// Stop says why the child's role has ended.
using Event =
    std::variant<Listening, Stats, ModelSaved, CacheSaved, CannotStart, core::Stop, WorkerRefused,
                 ScriptEnded, ActsAsMain, OutOfMemory, DeviceFailed, ReachedLoop, ScriptRefused,
                 HoldsPartitions, ScriptRaised, ScriptFinished, LoopCounted>;

// ---- what people and new hosts ask ----

// The driver has checked the protocol, the script, and whether the address answers.
struct Admit {
  Offer offer;
  std::string token;  // The run's token when the host asked.
};
// The driver passes the following requests on only if the caller has proven the owner's key.
struct StopRun {
  std::string who;
};
struct Remove {
  std::string machine;  // A host's name, address or id.
};
struct Revoke {};  // Changes the token.
using Request = std::variant<Admit, StopRun, core::SaveNow, Remove, Revoke>;

// ---- inputs ----

struct Tick {};  // The first input. It comes again at Agent::next_tick().
struct Heard {
  HostId from = 0;  // The sender, whose key the link has proven.
  Message message;
};
// Bytes for a child have come from this host. The driver says so at most twice a second.
struct Traffic {
  HostId from = 0;
};
struct ChildSaid {
  ChildId child = 0;
  Event event;
};
// All events of the child come before this. A child that could not be started ends at once.
struct ChildEnded {
  ChildId child = 0;
  int exit_code = 0;
  int signal = 0;     // 0 if the process exited.
  std::string cause;  // For people: "killed by signal 9 (SIGKILL)".
};
// Somebody asks this agent to stop. On the first host that stops the run. Other hosts leave it.
struct Signalled {
  ExitCode exit_code = ExitCode::Interrupted;
  std::string why;  // "Ctrl+C"
};
struct Asked {
  std::uint64_t id = 0;  // Exactly one Reply has this id.
  Request request;
};
// This is an output. The driver copies the checkpoint in which that host has the newest `part`, or
// that host's best model. It ends an earlier fetch.
struct FetchCheckpoint {
  HostId from = 0;
  core::ModelPart part = core::ModelPart::Optimizer;
  // The run waits for it, so it takes the whole link. If the disk is full, a checkpoint goes to
  // memory.
  bool is_urgent = false;
  Time asked{};  // Tells two fetches apart.
  bool operator==(const FetchCheckpoint&) const = default;
};
// After Code::Unavailable another try may succeed. Code::Refused means that this host has no room.
struct CheckpointFetched {
  FetchCheckpoint fetch;
  Result<core::SavedProgress> progress = core::SavedProgress{};
};
using Input =
    std::variant<Tick, Heard, Traffic, ChildSaid, ChildEnded, Signalled, Asked, CheckpointFetched>;

// ---- outputs ----

// The driver dials the host if it has an address, or uses a link that the host has opened.
struct SendTo {
  HostId to = 0;
  Message message;
};
// Links follow this map from now on. A link breaks if one of its nodes belongs elsewhere now.
struct Route {
  std::shared_ptr<const ClusterMap> map;
};

// A new coordinator begins with these facts.
struct CoordinatorStart {
  std::uint64_t term = 0;   // See ClusterMap::coordinator.
  bool rolls_back = false;  // If the servers have no model yet, they get this host's best one.
  std::uint32_t servers = 0;
  std::vector<core::Machine> machines = {};
  Time lease = Time::max();  // See LeaseRenewed.
  bool has_trained = false;  // The first step lies in the past, so no quorum is needed.
  // The losses that ended the former coordinator, with times of this host's clock.
  std::vector<core::Failure> losses = {};
  std::uint64_t reached = 0;  // See RunHistory::reached.
};
struct Spawn {
  ChildId child = 0;
  NodeId node;
  std::uint32_t local = 0;            // Index among the workers of this host.
  bool is_main = false;               // See ClusterMap::main_worker.
  CoordinatorStart coordinator = {};  // Only for a coordinator.
  std::uint64_t generation = 0;       // See ClusterMap::generation.
  bool is_late = false;               // The run has trained before this worker starts.
};
struct Kill {
  ChildId child = 0;
};
// The child's role gets the command as an input.
using Command = std::variant<core::ProcessDied, core::StopRequested, core::SaveNow,
                             core::MachinesChanged, core::LeaseRenewed, core::MainChanged>;
struct Tell {
  ChildId child = 0;
  Command command;
};
// The user reads this text.
struct Notify {
  std::string text;
  core::Topic topic = {};
};

struct Reply {
  std::uint64_t id = 0;
  std::optional<Error> error = {};
  std::string redirect = {};  // The leader's address, if another host leads.
  // The committed map with which an admitted host begins. The host finds itself there by its key.
  std::shared_ptr<const ClusterMap> map = {};
};

// The last output. The driver gives the remaining children `grace` to end, and kills them.
struct Exit {
  ExitCode exit_code = ExitCode::Ok;
  std::optional<Error> error = {};     // Why the run has failed.
  std::optional<NodeId> culprit = {};  // The process whose log the driver names.
  std::string why_no_model = {};       // The driver's message if it finds no model on the disk.
  bool has_led = false;                // This host led at the end, so it writes the summary.
  Duration grace{};
  bool revokes_final = false;  // The main script has failed after the run took it for complete.
  bool has_finished = false;   // The run has ended well, and so has any main script on this host.
  bool is_script_cut_short = false;  // The main script did not reach its end.
  std::string remote_model = {};     // "FOLDER on NAME", if another host has saved the last model.
  bool is_cut_off = false;           // This host had no majority, and has saved what it had.
};

// This host has been without a majority for longer than an election takes.
struct Outage {
  std::vector<HostId> silent;  // The hosts that it does not hear, ascending.
  std::string cause;           // For people.
  std::string advice;
  bool operator==(const Outage&) const = default;
};

using Output = std::variant<SendTo, Route, Spawn, Kill, Tell, Notify, Reply, Exit, FetchCheckpoint>;
using Outputs = std::vector<Output>;

}  // namespace paceline::cluster
