#pragma once

#include <algorithm>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/exit_code.h"
#include "paceline/base/ids.h"
#include "paceline/base/time.h"
#include "paceline/protocol/messages.h"

namespace paceline::core {

enum class Phase : std::uint8_t { Starting, Training, Finishing, Done };

// This says how the run learned that it had lost a process.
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

// This says what an alert is about.
enum class AlertKind : std::uint8_t { Difference, Outlier, Drift, Hang, Memory };

// These functions return the words that users see in JSON, such as "training" and "signal".
std::string_view to_string(Phase phase);
std::string_view to_string(FailureCause cause);
std::string_view to_string(AlertKind kind);

// An Alert records something about a worker that the user must know, although the run goes on.
struct Alert {
  AlertKind kind = AlertKind::Difference;
  WorkerId worker;
  std::string text;  // It says what is wrong, on which machine, and what to do.
  Time at{};         // since the first release
  bool operator==(const Alert&) const = default;
};

// A Failure records a process that the run has lost, whether or not the run went on.
struct Failure {
  NodeId node;
  FailureCause cause = FailureCause::Error;
  int signal = 0;     // It is 0 if none is known.
  int exit_code = 0;  // It is 0 if none is known.
  std::string text;   // People read this.
  Time at{};          // since the first release
  Step at_step = 0;   // A worker had done so many steps, over all its incarnations.
  bool operator==(const Failure&) const = default;
};

// A Contribution counts what one worker has added to the model.
struct Contribution {
  std::uint64_t pushes = 0;  // applied
  std::uint64_t samples = 0;
  Time until{};  // Its last push was applied, dropped or cancelled then.
  bool operator==(const Contribution&) const = default;
};

struct WorkerStats {
  enum class State : std::uint8_t { Out, Waiting, Computing, Done, SitsOut };
  State state = State::Out;
  std::uint64_t steps = 0;  // This counts complete pushes, over all incarnations.
  Duration waited{};        // from a push's completion to the release that follows
  float loss = 0;           // Its last step had this loss.
  Duration compute{};       // Its last step took so long.
  Duration busy{};          // All its reported steps together took so long.
  std::uint64_t share = 0;  // With split batches, it computes so many positions of a batch.
  Contribution applied;
  Contribution supplied;     // This is `applied` when the samples ran out, with at least one push.
  std::string machine = {};  // This is the name of its host. It is empty until the worker joins.
  std::uint64_t limit = 0;   // Its memory holds so many samples at once. With 0 no limit is known.
  bool operator==(const WorkerStats&) const = default;
};

// The run skips samples if two workers failed on them, or if their gradient was not finite.
struct Skipped {
  std::uint64_t begin = 0;  // position in the run's stream
  std::uint64_t count = 0;
  WorkerId worker;  // This worker tried last, in `step`.
  Step step = 0;
  std::string why;
  bool operator==(const Skipped&) const = default;
};

struct EvaluationStats {
  Time at{};  // The version was applied so long after the first release.
  Version version = 0;
  std::uint64_t samples = 0;
  double accuracy = 0;
  double loss = 0;
  bool operator==(const EvaluationStats&) const = default;
};

// These count the samples that the run leased again after it had lost a process of each role. Their
// update had not been applied, or was lost with a server.
struct TrainedAgain {
  std::uint64_t worker = 0;
  std::uint64_t coordinator = 0;
  std::uint64_t server = 0;
  std::uint64_t all() const { return worker + coordinator + server; }
  bool operator==(const TrainedAgain&) const = default;
};

// These count positions of the run's stream. For a script, a position is a batch.
struct SampleCounts {
  std::uint64_t budget = 0;
  std::uint64_t applied = 0;
  std::uint64_t before = 0;  // So many of `applied` came with the checkpoint that the run resumed.
  std::uint64_t leased = 0;  // Workers hold these now.
  std::uint64_t skipped = 0;
  TrainedAgain again = {};
  std::uint64_t leases_lost = 0;
  bool operator==(const SampleCounts&) const = default;
};

struct PushStats {
  std::uint64_t applied = 0;
  std::uint64_t dropped = 0;
  std::uint64_t repeated = 0;
  std::uint64_t failed = 0;     // These had no gradient, or one that was not finite.
  std::uint64_t cancelled = 0;  // The run no longer waits for the pushes of these releases.
  std::uint64_t barriers = 0;   // So many updates had more than one push.
  std::map<std::uint64_t, std::uint64_t> staleness = {};  // versions -> pushes
  // Right after its push, no worker was more steps ahead of the slowest one than this.
  std::uint64_t clock_gap_max = 0;
  bool operator==(const PushStats&) const = default;
};

struct ByteCounts {
  std::uint64_t pushed = 0;
  std::uint64_t pulled = 0;
  bool operator==(const ByteCounts&) const = default;
};

struct CheckpointStats {
  std::uint64_t written = 0;  // The run wrote so many while it trained.
  std::string problem = {};   // It says why the last one was not written, and is empty otherwise.
  bool operator==(const CheckpointStats&) const = default;
};

struct ModelStats {
  std::uint64_t parameter_count = 0;  // floats
  std::optional<Version> saved = {};  // The saved model has this version.
  std::string sha256 = {};  // This is the hash of the saved parameters. It is empty until then.
  bool operator==(const ModelStats&) const = default;
};

// This says how a run with split batches trains, and what that gains.
struct SplitStats {
  protocol::Mode mode = protocol::Mode::Alone;
  std::string reason = {};  // One sentence says what the run has chosen, and why.
  std::string code = {};    // The run uses this gradient code now.
  // The steps so far took this much less time than on the fastest worker alone. It is an upper
  // bound for the speed-up of learning unless `is_exact`.
  std::optional<double> speedup = {};
  bool is_exact = true;       // The run has made the steps that the script makes alone.
  std::uint64_t units = 0;    // A batch has so many positions,
  std::uint64_t samples = 0;  // and so many samples. This is 0 if the script does not say.
  std::uint64_t owed = 0;     // So many positions of earlier steps are not trained yet.
  bool operator==(const SplitStats&) const = default;
};

// The coordinator reports these statistics during a run and at its end.
struct RunStats {
  std::uint64_t local_steps = 1;  // between two merges, on average
  std::string start;              // The first worker's script began here (protocol::Join::start).
  Phase phase = Phase::Starting;
  std::string failure;  // It says why the run has failed, and is empty otherwise.
  bool training = false;
  Time started{};       // The first worker was released then.
  Time last_applied{};  // The summary's `seconds` run from `started` to this last update.
  // This is the last update before the samples ran out. After it some workers have nothing to do.
  Time supplied_until{};
  Time now{};
  Version version = 0;
  SampleCounts samples;
  std::optional<SplitStats> split;  // It is null with whole batches under a policy.
  PushStats pushes;
  ByteCounts bytes;
  CheckpointStats checkpoints;
  ModelStats model;
  double lr = 0;
  double train_loss = 0;  // This is a running mean of the workers' losses.
  std::vector<WorkerStats> workers;
  std::vector<Duration> server_silence;  // [servers] Each has been silent for so long.
  std::vector<Failure> failures;
  std::vector<Alert> alerts;     // The list is bounded.
  std::vector<Skipped> skipped;  // The list is bounded. samples.skipped counts all.
  std::vector<EvaluationStats> evaluations;
  std::optional<Time> target_reached;  // The first version that reached it was applied then.
  bool operator==(const RunStats&) const = default;
};

// Returns the least v such that at least `share` of the pushes have a staleness of at most v.
// Returns 0 if there are no pushes.
std::uint64_t quantile(const std::map<std::uint64_t, std::uint64_t>& histogram, double share);

// A duration that a peer has reported. The limit of 13 days keeps all sums within range.
inline Duration duration_of(std::uint64_t nanoseconds) {
  return Duration{std::min(nanoseconds, std::uint64_t{1} << 50U)};
}

}  // namespace paceline::core
