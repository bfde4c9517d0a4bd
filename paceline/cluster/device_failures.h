#pragma once

#include <optional>

#include "paceline/cluster/reports.h"

namespace paceline::cluster {

// A broken GPU and a script's broken kernel raise the same errors. So the first such error only
// costs its worker, and another worker gets the samples. This returns the run's end if that
// worker's device has failed on them too.
//
// One of the two workers must be on the main script's host, because no other host may end the run.
// Samples that fail everywhere reach that host in the end.
std::optional<RunEnd> find_script_fault(const ClusterMap& map, const Reports& reports);

}  // namespace paceline::cluster
