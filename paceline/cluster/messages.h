#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <variant>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/cluster/consensus_messages.h"

// Agents exchange these messages. Each may be lost, repeated or late.
namespace paceline::cluster {

// How a process has ended.
struct Death {
  std::uint32_t exit_code = 0;
  std::uint32_t signal = 0;  // 0 if the process exited.
  std::string cause = {};
  bool operator==(const Death&) const = default;
};

// A script has ended with an error of its device, such as a CUDA or an ECC error. It was training
// the positions [begin, end) of a step. Outside a step, that range is empty.
struct DeviceFailed {
  std::uint64_t training = 0;  // Number of the script's earlier trainings.
  std::uint64_t step = 0;
  std::uint64_t begin = 0;
  std::uint64_t end = 0;
  bool operator==(const DeviceFailed&) const = default;
};

// A script other than the main one has ended with an exception, or the run has refused it.
struct ScriptFailure {
  NodeId node;
  std::string why;
  bool is_own_fault = false;  // The script is at fault, and not its machine.
  bool operator==(const ScriptFailure&) const = default;
};

// Says whether a loop that may count has run each iteration of the run (ADR 36). It stays Unknown
// for all other loops.
enum class LoopCount : std::uint8_t { Unknown, Right, Wrong };

// A host reports a worker, or the evaluator, once it has news of it.
struct WorkerReport {
  enum class State : std::uint8_t { Runs, Returns, Gone };
  NodeId node;
  State state = State::Runs;
  std::uint64_t deaths = 0;  // The coordinator hears of each of them.
  Death last = {};
  std::optional<std::uint64_t> out_of_memory = {};  // As in ProcessDied.
  std::optional<DeviceFailed> device_failure = {};  // That of the last process.
  LoopCount count = LoopCount::Unknown;
  bool has_finished = false;  // The present or last process has said ScriptFinished.
  bool operator==(const WorkerReport&) const = default;
};

// A host reports each server that holds a shard. The first two fields say which one it means.
struct ServerReport {
  std::uint32_t index = 0;
  std::uint64_t generation = 0;
  std::optional<Death> death = {};
  bool has_given_up = false;  // It has ended on purpose, so another one would do the same.
  bool operator==(const ServerReport&) const = default;
};

// Each host repeats this to the leader. It holds the host's state, and not events, so a lost report
// or a new leader needs no special case.
struct HostReport {
  std::uint64_t number = 0;  // Sequence number among the host's reports.
  std::uint64_t term = 0;    // Term of the leader that the report is meant for.
  std::vector<WorkerReport> workers = {};
  std::vector<ServerReport> servers = {};
  std::optional<RunEnd> script_end = {};  // The main script has ended here.
  std::optional<RunEnd> stop = {};        // Somebody has told this host to stop the run.
  bool is_leaving = false;
  bool is_unfit = false;                // See Host::is_unfit.
  core::SavedProgress checkpoint = {};  // The checkpoints that it has got since it joined.
  bool is_disk_full = false;            // As in Host.
  std::vector<ScriptFailure> script_failures = {};
  bool operator==(const HostReport&) const = default;
};

using Message = std::variant<RequestVote, Vote, Append, Accepted, Resign, Seek, Latest, HostReport>;

inline constexpr std::size_t kMaxScriptFailures = 16;  // of one host
inline constexpr std::size_t kMaxMessageBytes = 1U << 20U;

std::string encode(const Message& message);
// Returns Corruption for bytes that encode() could not have made, and for a map that makes no
// sense.
Result<Message> decode(std::string_view bytes);

}  // namespace paceline::cluster
