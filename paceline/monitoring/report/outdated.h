#pragma once

#include <cstdint>
#include <set>
#include <string>

#include "paceline/monitoring/report/json_field.h"

// Only a coordinator makes frames. When they stop, a reader still has the last status, with the
// speeds and the workers of a run that trained. It must not show those as the present.
namespace paceline::monitoring {

// Why a status is out of date.
struct Outdated {
  enum class Cause : std::uint8_t {
    Silence,     // No frames come. The run may still train.
    NoLeader,    // An election may end that within seconds.
    NoMajority,  // `reached` names the hosts that this one still hears.
  };
  Cause cause = Cause::Silence;
  std::string text;  // For the alert.
  std::string fix;
  double since = 0;        // Frame::seconds at which the status became outdated.
  double age_seconds = 0;  // Time since the last frame.
  std::set<std::string> reached = {};
};

// Age at which a status is outdated, although its host knows of no trouble.
inline constexpr double kMaxStatusSeconds = 10;
Outdated silence_since(double since, double age_seconds);

// Gives a status the phase `waiting`: the run cannot train until hosts return. It removes all
// speeds, the ETA and the advice, because they describe the time before the wait.
void mark_as_waiting(Json& status);

// Keeps the totals of the status, removes what describes the present, and adds an alert.
void mark_as_outdated(Json& status, const Outdated& outdated);
inline bool is_outdated(const Json& status) { return number(status, "age_seconds").has_value(); }

}  // namespace paceline::monitoring
