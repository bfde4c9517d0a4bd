#pragma once

#include <string>

#include "paceline/sync/policy.h"

// These functions print a conversation with a policy. Each line has an event and, after the arrow,
// the policy's decision. The line below it gives the reason.
//
//   push 1 step=0 at=3              -> apply 0#0+1#0; release 0 1
//       barrier of superstep 1: the mean of 2 pushes, 2 workers go on
//
// An event is "join 0", "push 0 step=1", "away 0" (it may return) or "leave 0" (for good).
// "incarnation=2" and "at=1.5" (seconds) appear
// only if they differ from 1 and 0. "apply 0#1" applies one push, and "apply 0#1+1#0" applies the
// mean of several. "0#1/2" is a push of a later incarnation. "-" means that there is nothing to do.
namespace paceline::sync {

std::string to_string(const Event& event);
std::string to_string(const Decision& decision);
// `event` is the text from to_string(), or text that a person wrote.
std::string exchange_text(std::string event, const Decision& decision);

}  // namespace paceline::sync
