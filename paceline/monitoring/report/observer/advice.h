#pragma once

#include <string>
#include <string_view>

#include "paceline/monitoring/report/json_field.h"

namespace paceline::monitoring {

// Returns a sentence that says how the workers train under this policy.
std::string policy_reason(std::string_view policy, bool is_coded);

// The settings that advice() needs beside the status.
struct AdviceSettings {
  bool is_script = false;
  bool has_network = false;  // Some workers are on other machines.
};
// Returns a sentence that says where the workers lose most of their time, and what helps. It is
// empty while the run is too young to tell.
std::string advice(const Json& status, const AdviceSettings& settings);
// Returns what makes the workers send less, such as "a larger batch".
std::string how_to_send_less(const AdviceSettings& settings);

}  // namespace paceline::monitoring
