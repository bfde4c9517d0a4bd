#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include <nlohmann/json_fwd.hpp>

#include "paceline/base/result.h"
#include "paceline/core/checkpoint.h"

namespace paceline::core::lockstep {

// These functions treat sorted ranges that do not overlap as a set of positions.
using Ranges = std::vector<protocol::Range>;
void add(Ranges& set, protocol::Range range);
void remove(Ranges& set, protocol::Range range);
std::uint64_t count_of(std::span<const protocol::Range> set);
// Returns the positions before `end` that the set lacks.
Ranges gaps(std::span<const protocol::Range> set, std::uint64_t end);

// A replica is the whole state of a script between two steps. A run can go on from any replica.
struct Replica {
  protocol::Position position;
  Payload model;  // float32 [parameters]
  Payload state;  // The script has its own format for optimizers, schedulers and epochs.
};

// `script` describes the script that the replica belongs to.
Checkpoint to_checkpoint(const Replica& replica, const protocol::Enroll& script,
                         std::uint64_t seed);
bool holds_replica(const Checkpoint& checkpoint);  // False: a run with servers has written it.
// The error says why the script cannot go on from the checkpoint.
Result<Replica> from_checkpoint(const Checkpoint& checkpoint, const protocol::Enroll& script);

// Returns what RunStats::start and a checkpoint tell later scripts about this one.
nlohmann::json start_of(const protocol::Enroll& script);

}  // namespace paceline::core::lockstep
