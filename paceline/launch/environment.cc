#include "paceline/launch/environment.h"

#include <algorithm>
#include <array>
#include <cstdlib>
#include <string_view>

#include "paceline/runtime/client/control.h"

namespace paceline::launch {
namespace {

constexpr std::string_view kPrefix = "PACELINE_";
// A worker's shell script has PACELINE_WORKER, and may call `paceline status`.
constexpr std::array<std::string_view, 11> kKnown{
    kInvitationVariable,        kJoinVariable,
    kOwnerKeyVariable,          "PACELINE_DASHBOARD_HOSTS",
    "PACELINE_DASHBOARD_TOKEN", "PACELINE_PYTHON",
    "PACELINE_TORCH",           "PACELINE_WORKER",
    "PACELINE_BLOCKING_COPIES", kSeedVariable,
    runtime::kNameVariable};

}  // namespace

std::vector<std::string> unknown_variables(const char* const* environment) {
  std::vector<std::string> unknown;
  for (; environment != nullptr && *environment != nullptr; ++environment) {
    const std::string_view entry = *environment;
    const std::string_view name = entry.substr(0, entry.find('='));
    if (name.starts_with(kPrefix) && std::ranges::find(kKnown, name) == kKnown.end())
      unknown.emplace_back(name);
  }
  return unknown;
}

std::string variable(const char* name) {
  const char* const value = std::getenv(name);
  return value == nullptr ? "" : value;
}

}  // namespace paceline::launch
