#pragma once

#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "paceline/monitoring/server/http.h"

// These functions decide who may read the dashboard. They are pure.
namespace paceline::monitoring {

struct AccessRules {
  std::string token;
  // Another web page can point its own name at this machine (DNS rebinding). So the header Host
  // must have a loopback name or one of these. Its port is free, because tunnels change it.
  std::vector<std::string> hosts = {};
  // Host may be any IP address. Nobody can rebind one, and a container does not know all of its
  // own.
  bool accepts_any_address = false;
  std::string action_token = {};  // A second token, which also lets the dashboard save and stop.
};

// Returns the response that refuses the request, or null if the request may pass.
std::optional<Response> refusal_of(const Request& request, const AccessRules& rules);
// Notebooks and Prometheus know the first token, and each token is sent in plain text. So only a
// local request with the action token may save or stop the run.
bool may_act(const Request& request, const AccessRules& rules);

// Returns "/data" for "/data?since=3".
std::string_view path_of(const Request& request);
// Returns the value of a parameter of the query, without its percent-encoding.
std::optional<std::string> parameter_of(const Request& request, std::string_view name);

}  // namespace paceline::monitoring
