#pragma once

#include "paceline/cluster/agent.h"
#include "paceline/cluster/children.h"

namespace paceline::cluster {

// Each part of an agent works with these. They outlive the parts.
struct Parts {
  const Options& options;
  HostId self = 0;
  Turn& turn;
  Children& children;
};

}  // namespace paceline::cluster
