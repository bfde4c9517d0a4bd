#pragma once

#include <cstdint>
#include <optional>

#include "paceline/base/ids.h"

namespace paceline::core {

// A Topic says which failure a message for the user reports. The status reports the same failure as
// an alert, in other words. The terminal pairs the two by their topic, and prints the news once.
struct Topic {
  enum class Kind : std::uint8_t { None, Lost, Silent, Checkpoint };

  Kind kind = Kind::None;
  std::optional<std::uint32_t> rank = {};  // Set if the subject is a worker.
  bool operator==(const Topic&) const = default;
};

inline Topic topic_of(Topic::Kind kind, NodeId subject) {
  return {kind, subject.role == Role::Worker ? std::optional(subject.index) : std::nullopt};
}

}  // namespace paceline::core
