#pragma once

#include <string>
#include <string_view>

#include "paceline/base/result.h"
#include "paceline/sync/policy.h"

namespace paceline::parameter_server {

// A line of decisions.jsonl holds an event and the policy's decision.
struct DecisionLine {
  sync::Event event;
  sync::Decision decision;
  Version version = 0;  // The model's version after the decision.
  bool operator==(const DecisionLine&) const = default;
};

// {"now": 60000000, "event": "pushed", "push": [1, 2, 0], "version": 3,
//  "apply": [[[1, 2, 0]]], "drop": [], "cancel": [], "release": [1], "reason": "..."}
// `now` is in nanoseconds. A push is [worker, incarnation, step]. Instead of "push", the events
// "joined" and "left" have "worker", and "left" has "may_return".
std::string to_json(const sync::Event& event, const sync::Decision& decision, Version version);
Result<DecisionLine> parse_decision(std::string_view json);

}  // namespace paceline::parameter_server
