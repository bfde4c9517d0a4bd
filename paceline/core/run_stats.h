#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/base/exit_code.h"
#include "paceline/base/ids.h"
#include "paceline/base/time.h"

namespace paceline::core {

enum class Phase : std::uint8_t { Starting, Calibrating, Training, Finishing, Done };

// This says how the run learned that it had lost a process.
enum class FailureCause : std::uint8_t {
  Signal,      // A signal killed the process.
  Exit,        // The process exited.
  Connection,  // Its link broke.
  Silence,     // It stopped answering.
  Late,        // It did not join in time.
  Error,       // It reported that it cannot go on.
};

// These functions return the words that users see in JSON, such as "training" and "signal".
std::string_view to_string(Phase phase);
std::string_view to_string(FailureCause cause);

// A process that the run lost and went on without, or not.
struct Failure {
  NodeId node;
  FailureCause cause = FailureCause::Error;
  int signal = 0;     // 0: none known
  int exit_code = 0;  // 0: none known
  std::string text;   // for people
  Time at{};          // since the first release
  Step at_step = 0;   // workers: steps done in all lives
  bool operator==(const Failure&) const = default;
};

// What one worker has added to the model.
struct Contribution {
  std::uint64_t pushes = 0;  // applied
  std::uint64_t samples = 0;
  Time until{};  // when its last push was applied, dropped or cancelled
  bool operator==(const Contribution&) const = default;
};

struct WorkerStats {
  enum class State : std::uint8_t { Out, Waiting, Computing, Done };
  State state = State::Out;
  std::uint64_t steps = 0;  // complete pushes, over all lives
  Duration waited{};        // from a push's completion to the release that follows
  float loss = 0;           // of its last step
  Duration compute{};       // of its last step
  Duration busy{};          // of all its steps, as far as they are known
  Contribution applied;
  Contribution supplied;  // `applied` before the samples ran out, but with one push at least
  bool operator==(const WorkerStats&) const = default;
};

// Samples that no push will ever stand for: two workers failed on them, or their gradient was not
// finite.
struct Skipped {
  std::uint64_t begin = 0;  // position in the run's stream
  std::uint64_t count = 0;
  WorkerId worker;  // the last that tried
  Step step = 0;    // of it
  std::string why;
  bool operator==(const Skipped&) const = default;
};

struct EvaluationStats {
  Time at{};  // when the version was applied, since the first release
  Version version = 0;
  std::uint64_t samples = 0;
  double accuracy = 0;
  double loss = 0;
  bool operator==(const EvaluationStats&) const = default;
};

// Samples that somebody had when it was lost, and that were given out again. No update of them was
// applied before, or it was lost with a server.
struct TrainedAgain {
  std::uint64_t worker = 0;
  std::uint64_t coordinator = 0;
  std::uint64_t server = 0;
  std::uint64_t all() const { return worker + coordinator + server; }
  bool operator==(const TrainedAgain&) const = default;
};

// What a run can say of itself, at any time and at its end.
struct RunStats {
  std::string policy;              // that a script asked for; empty: the configured one
  std::uint64_t local_steps = 1;   // between two merges, on average
  std::string local_steps_reason;  // if the coordinator chose them
  std::string start;               // as protocol::Welcome
  Phase phase = Phase::Starting;
  std::string failure;  // It says why the run has failed, and is empty otherwise.
  bool training = false;
  Time started{};       // first release
  Time last_applied{};  // last update; `seconds` is the span between the two
  // The last update before the samples ran out. After it some workers have nothing to do.
  Time supplied_until{};
  Time now{};
  Version version = 0;
  std::uint64_t samples = 0;         // applied
  std::uint64_t samples_before = 0;  // of these, before the checkpoint from which the run went on
  std::uint64_t samples_leased = 0;  // somebody has them now
  TrainedAgain again;
  std::uint64_t checkpoints = 0;  // written while training
  // Why the last one was not written. Empty: it was, or is on its way.
  std::string checkpoint_problem;
  std::uint64_t samples_budget = 0;
  double lr = 0;
  double train_loss = 0;  // running mean of the workers' losses
  std::vector<WorkerStats> workers;
  std::map<std::uint64_t, std::uint64_t> staleness;  // versions -> pushes
  // The most steps that a worker was ahead of the slowest one, right after a push of it.
  std::uint64_t clock_gap_max = 0;
  std::uint64_t applied = 0;  // pushes
  std::uint64_t dropped = 0;
  std::uint64_t repeated = 0;
  std::uint64_t failed = 0;     // pushes without samples: no gradient, or one that is not finite
  std::uint64_t cancelled = 0;  // releases whose push nobody waits for any more
  std::uint64_t barriers = 0;   // updates of more than one push
  std::uint64_t leases_lost = 0;
  std::uint64_t parameter_count = 0;  // floats of the model
  std::uint64_t pushed_bytes = 0;
  std::uint64_t pulled_bytes = 0;
  std::vector<Duration> server_silence;  // since each server was last heard
  std::vector<Failure> failures;
  std::vector<Skipped> skipped;       // the first kSkippedKept of them
  std::uint64_t samples_skipped = 0;  // of all
  std::vector<EvaluationStats> evaluations;
  std::optional<Time> target_reached;  // when the version that first reached it was applied
  std::string param_sha256;            // of the saved model; empty: none is (yet)
  std::optional<Version> saved;        // the version of the saved model
  bool operator==(const RunStats&) const = default;
};

// Least value v such that at least `share` of the pushes have a staleness of at most v. 0 if none.
std::uint64_t quantile(const std::map<std::uint64_t, std::uint64_t>& histogram, double share);

}  // namespace paceline::core
