#pragma once

#include <string>

#include "paceline/algo/sync/policy.h"

// Conversations with a policy as text. Each line has an event and, after the arrow, what the policy
// answers; the line below says why.
//
//   push 1 step=0 at=3              -> apply 0#0+1#0; release 0 1
//       barrier of superstep 1: the mean of 2 pushes, 2 workers go on
//
// An event is "join 0", "push 0 step=1", "away 0" (it may return), "leave 0" (for good), "step 0
// steps=3" (local ones, so far) or "wait", with
// "incarnation=2" and "at=1.5" (seconds) where they are not 1 and 0. An update is
// "apply 0#1", the mean of several "apply 0#1+1#0"; "0#1/2" is a push of a later incarnation. "-":
// nothing to do.
namespace paceline::sync {

std::string to_string(const Event& event);
std::string to_string(const Decision& decision);
// event: as to_string() gives it, or as a person wrote it.
std::string exchange_text(std::string event, const Decision& decision);

}  // namespace paceline::sync
