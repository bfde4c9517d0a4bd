#pragma once

#include <cstdint>
#include <map>

#include "paceline/base/ids.h"
#include "paceline/protocol/messages.h"

// A peer must not make a process hold more than the run's model needs. Most messages have no
// payload at all.
namespace paceline::protocol {

// Returns the largest payload of a frame of this type. With 0 floats the model is not known yet.
std::uint64_t max_payload_bytes(std::uint32_t type, const Limits& limits,
                                std::uint64_t model_floats = 0);

// A process learns the size of the model, or of its shard, from its own messages and from the
// coordinator's. A worker's word counts only once this process has given that worker a round.
class ModelSize {
 public:
  void note_sent(NodeId to, const Message& message);
  void note_received(NodeId from, const Message& message);
  std::uint64_t floats() const { return floats_; }  // Never falls.

 private:
  void raise_to(std::uint64_t floats);

  std::uint64_t floats_ = 0;
  std::map<NodeId, std::uint64_t> claimed_;
};

}  // namespace paceline::protocol
