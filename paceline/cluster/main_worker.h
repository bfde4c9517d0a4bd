#pragma once

#include <optional>

#include "paceline/cluster/reports.h"

// The main worker's script prints and saves, and the run ends with it. The leader uses these
// functions to choose that worker, and to find the end of a script's run.
namespace paceline::cluster {

// The run's end if the main script is lost, and no other loop has its count (ADR 36).
RunEnd end_without_count();

// Returns true if the main worker's host is absent, or if its process has ended for good.
bool is_main_worker_lost(const ClusterMap& map, const Reports& reports);

// Returns true if the main script still runs on a host that leaves. It may be in its last save.
bool is_main_script_leaving(const ClusterMap& map, const Reports& reports);

// Gives the main worker's task to another worker, if it is lost for good or has lost its loop's
// count. Returns the run's end if only scripts with a wrong count are left.
std::optional<RunEnd> choose_main_worker(ClusterMap& map, const Reports& reports);

// Returns the run's end if the main script has ended, or if another script has failed by its own
// fault. An untrusted host cannot end the run, unless it has the main worker.
std::optional<RunEnd> find_script_end(const ClusterMap& map, const Reports& reports);

}  // namespace paceline::cluster
