#pragma once

#include <string>

#include "paceline/base/result.h"

namespace paceline::launch {

inline constexpr const char* kJoinVariable = "PACELINE_JOIN";           // "ADDRESS:PORT/TOKEN"
inline constexpr const char* kOwnerKeyVariable = "PACELINE_OWNER_KEY";  // The text of owner.key.
// `--on` names a file here. The run opens its port, and writes its folder and its tokens there.
inline constexpr const char* kInvitationVariable = "PACELINE_INVITATION";

// Refuses unknown variables that begin with PACELINE_, because they would be ignored without a
// word. `environment` is a null-terminated list of "NAME=value".
Status check_environment(const char* const* environment);

// Returns an empty text if the variable is not set.
std::string variable(const char* name);

}  // namespace paceline::launch
