#include "paceline/launch/environment.h"

#include <algorithm>
#include <array>
#include <cstdlib>
#include <string_view>

#include "paceline/base/text.h"
#include "paceline/runtime/control.h"

namespace paceline::launch {
namespace {

constexpr std::string_view kPrefix = "PACELINE_";
// A worker's shell script has PACELINE_WORKER, and may call `paceline status`.
// PACELINE_CLUSTER has no effect, but a job that sets it must not fail.
constexpr std::array<std::string_view, 11> kKnown{
    kInvitationVariable,        kJoinVariable,
    kOwnerKeyVariable,          "PACELINE_DASHBOARD_HOSTS",
    "PACELINE_DASHBOARD_TOKEN", "PACELINE_PYTHON",
    "PACELINE_TORCH",           "PACELINE_WORKER",
    "PACELINE_BLOCKING_COPIES", "PACELINE_CLUSTER",
    runtime::kNameVariable};

}  // namespace

Status check_environment(const char* const* environment) {
  for (; environment != nullptr && *environment != nullptr; ++environment) {
    const std::string_view entry = *environment;
    const std::string_view name = entry.substr(0, entry.find('='));
    if (!name.starts_with(kPrefix) || std::ranges::find(kKnown, name) != kKnown.end()) continue;
    return invalid("Paceline has no such environment variable",
                   cat("unset ", name, "; use the configuration or --set"), std::string(name));
  }
  return {};
}

std::string variable(const char* name) {
  const char* const value = std::getenv(name);
  return value == nullptr ? "" : value;
}

}  // namespace paceline::launch
