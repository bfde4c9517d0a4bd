#pragma once

#include <chrono>
#include <string>

namespace paceline::os {

// Returns true if the machine at this IP address neither accepts nor refuses a TCP connection
// within `timeout`. Returns false if the address is invalid.
bool is_silent(const std::string& ip, const std::string& port, std::chrono::seconds timeout);

}  // namespace paceline::os
