#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "paceline/base/exit_code.h"
#include "paceline/base/ids.h"

// Both engines use these messages and fields. However a run trains, it must compare its machines,
// notice a process that is silent or hangs, show metrics, move large payloads, and end. The code
// for that exists once, in core/, net/ and runtime/, so its messages belong to neither engine.
// messages.h says how to add a message.
namespace paceline::protocol {

// ---- joining a run ----

// A range holds consecutive positions in the run's stream of samples.
struct Range {
  std::uint64_t begin = 0;
  std::uint64_t count = 0;
  bool operator==(const Range&) const = default;
};

// The result of an audit (paceline/audit). Of two results, the later one in this list holds.
enum class AuditResult : std::uint8_t {
  None,
  Undecided,
  Mean,     // The gradient of a batch is the weighted mean of those of its parts.
  Close,    // It is that mean with a small error.
  Sum,      // It is their sum.
  Differs,  // It is neither.
  Varies,   // A step depends on more than its samples, such as its worker or its loop's position.
};

// Every process derives the same coefficients of the run's gradient code from these fields.
struct Coding {
  std::string spec;  // For coding::make_run_code(). Empty without a code.
  std::uint32_t workers = 0;
  std::uint64_t seed = 0;
  // [workers] The code's workers, in the code's order. If empty, they are 0 to workers - 1.
  std::vector<WorkerId> ranks = {};
  // [workers] The ascending partitions of the data that each one computes. Neighbours with the same
  // partitions form a group. If empty, each worker has all data, and the code cuts up each step.
  std::vector<std::vector<std::uint32_t>> partitions = {};
  // Each push is the mean gradient of its group's samples, and each update weights the groups.
  // Scripts need that, because only they know their tokens (ADR 33). So do tables (ADR 34).
  bool has_plain_pushes = false;

  bool needs_decoding() const { return !spec.empty() && !has_plain_pushes; }
  bool operator==(const Coding&) const = default;
};

// A fact is one thing that decides how a machine trains, such as its learning rate.
struct Fact {
  std::string topic;  // The word that --accept-difference takes.
  std::string name;
  std::string value;  // For people. Without `numbers`, equal values mean agreement.
  // Two machines agree if the distance of these vectors is at most `tolerance` times their norm.
  std::vector<double> numbers = {};
  double tolerance = 0;
  bool is_decisive = true;   // A difference makes the result wrong. Otherwise it is only doubtful.
  bool is_editable = false;  // Another value takes effect when the script resumes.
  bool operator==(const Fact&) const = default;
};

// Where a worker runs. That decides whether it uses torch.distributed, and with which backend.
struct Placement {
  std::string machine = {};  // Equal for workers that share a loopback interface.
  std::string backend = {};  // That of its only device, such as "NCCL", or empty.
  std::string device = {};   // UUID
  bool operator==(const Placement&) const = default;
};

// A worker describes its machine when it joins.
struct Profile {
  std::string machine = {};  // Its host name.
  std::vector<Fact> facts = {};
  std::vector<std::string> accepted = {};  // Topics in which the user accepts differences.
  Placement placement = {};
  bool operator==(const Profile&) const = default;
};

// The coordinator tells a worker that its incarnation has ended, so the worker must join again.
// Incarnation 0 means that the run refuses this worker for good.
struct Expelled {
  Incarnation incarnation = 0;
  std::string why;
  bool is_quarantined = false;  // The guard has left out a push of the worker.
  bool operator==(const Expelled&) const = default;
};

// A worker tells the coordinator that it has reached every server and can start.
struct Ready {
  Incarnation incarnation = 0;
  bool operator==(const Ready&) const = default;
};

// ---- liveness and the end ----

// A worker says what its script is doing, so that the coordinator can tell a hang from long work.
struct ScriptActivity {
  enum class Kind : std::uint8_t { Waiting, Loading, Computing };
  Kind kind = Kind::Waiting;
  std::uint64_t nanoseconds = 0;               // Duration of the activity so far.
  std::uint64_t idle_nanoseconds = 0;          // Time since its processes last computed or read.
  std::uint64_t longest_load_nanoseconds = 0;  // Loading time of the slowest batch so far.
  bool operator==(const ScriptActivity&) const = default;
};

struct Ping {
  std::uint64_t number = 0;
  ScriptActivity activity = {};
  bool operator==(const Ping&) const = default;
};
struct Pong {
  std::uint64_t number = 0;
  ScriptActivity activity = {};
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
// A worker tells the coordinator that it leaves on purpose. In lockstep the coordinator also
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
struct PushBucket {
  std::uint64_t offset = 0;
  std::uint64_t total = 0;
  bool operator==(const PushBucket&) const = default;
};

}  // namespace paceline::protocol
