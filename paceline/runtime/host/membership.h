#pragma once

#include <optional>

#include "paceline/runtime/host/host.h"

namespace paceline::runtime {

// A host begins with an admission. The first host gives itself one, and draws the owner's key.
struct Membership {
  Admission admission;
  std::optional<net::Identity> owner = {};
  std::uint32_t size = 0;  // Number of workers with which the run began.
  bool is_open = true;     // The run has other hosts, or may get some.
  // The spec of a host that joins names no path of the first host, so it has no run.resume.
  bool is_resumed = false;
};
// Also raises the limit of open files.
Result<Membership> membership_of(const HostOptions& options);

}  // namespace paceline::runtime
