#pragma once

#include <cstdint>
#include <optional>

#include "paceline/base/ids.h"

namespace paceline::core {

// A Topic gives the kind and the subject of a message for the user, so that no code parses its
// text. The host adds the name of the subject's machine. The status reports some failures as alerts
// too. The terminal pairs the two by their topic, and prints the news once.
struct Topic {
  enum class Kind : std::uint8_t { None, Lost, Silent, Checkpoint };

  Kind kind = Kind::None;
  std::optional<std::uint32_t> rank = {};  // Set if the subject is a worker.
  bool operator==(const Topic&) const = default;
};

inline Topic topic_of(Topic::Kind kind, NodeId subject) {
  return {kind, subject.role == Role::Worker ? std::optional(subject.index) : std::nullopt};
}

// Returns the topic of a message about a process, if no alert reports the same.
inline Topic about(NodeId subject) { return topic_of(Topic::Kind::None, subject); }
inline Topic about(WorkerId subject) { return about(worker_node(subject)); }

}  // namespace paceline::core
