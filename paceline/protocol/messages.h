#pragma once

#include <cstdint>
#include <string_view>
#include <type_traits>
#include <variant>

#include "paceline/protocol/common_messages.h"
#include "paceline/protocol/lockstep_messages.h"
#include "paceline/protocol/parameter_server_messages.h"

// A Message is anything that one process of a run sends to another. The transport and the simulator
// carry this one type, so they serve both engines. A message's struct is its only definition. The
// codec finds the fields by itself, so a writer and a reader cannot disagree about them.
//
// To add a message, write its struct in lockstep_messages.h, parameter_server_messages.h or
// common_messages.h, and append it to `MessageVariant` below. If a value has limits, add a rule to
// validate.h. A tensor is never a field: it follows the message as a raw payload.
namespace paceline::protocol {

// Raise this number when a message changes. The handshake refuses a peer with another version.
inline constexpr std::uint32_t kProtocolVersion = 67;

// A message's position in this list, from 1, is its type number on the wire.
using MessageVariant = std::variant<
    Register, Join, Welcome, Expelled, Configure, Initialise, Initialised, Ready, Lease, Parameters,
    Pull, Push, PushAck, PushQuery, PushMissing, PushRefused, Dropped, Held, Decide, Decided,
    Progress, Ask, Evaluate, Evaluated, Ping, Pong, Failed, Goodbye, Finish, Extend, Extension,
    FetchWeights, CommitMarker, Enroll, Probe, Assign, Bucket, Mean, Commit, Abandon, Report,
    EpochOver, FetchReplica, ReplicaOffer, Notice, Interrupt, Telemetry, Offer, Gathered,
    Unreachable, Reroute, Lead, Backup, Chunk, ChunksTaken, ShardState, Flush, RollCall, Finding,
    BackgroundAudit, Merged, Decisions, Rebase, Invitation, Sketch, PushBucket, ScriptTiming,
    SharedEvaluation, Begun, DropBackup, GroupStore, GroupFormed, GroupFailed, GroupBusy,
    LeaveGroup, Calibrate, Calibrated, ShardNorms, FetchOptimizer, FetchScriptState, ScriptState,
    PushCorrupt, OwnPartitions, DataSet, LearningRates, TrainingResult, StepFacts, Audited>;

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
