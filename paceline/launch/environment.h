#pragma once

#include <string>
#include <vector>

namespace paceline::launch {

inline constexpr const char* kJoinVariable = "PACELINE_JOIN";           // "ADDRESS:PORT/TOKEN"
inline constexpr const char* kOwnerKeyVariable = "PACELINE_OWNER_KEY";  // The text of owner.key.
// `--on` names a file here. The run opens its port, and writes its folder and its tokens there.
inline constexpr const char* kInvitationVariable = "PACELINE_INVITATION";
inline constexpr const char* kSeedVariable = "PACELINE_SEED";  // A new script run's `run.seed`.

// Returns the names that begin with PACELINE_ and have no effect. `environment` is a
// null-terminated list of "NAME=value".
std::vector<std::string> unknown_variables(const char* const* environment);

// Returns an empty text if the variable is not set.
std::string variable(const char* name);

}  // namespace paceline::launch
