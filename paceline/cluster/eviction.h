#pragma once

#include <optional>

#include "paceline/cluster/parts.h"
#include "paceline/cluster/reports.h"

// A job scheduler sends the same signal to evict one host and to cancel the whole job. So a host
// reports the signal, and stays for one election timeout. If no other host could lead by then, the
// job is cancelled, and the run saves and stops. Otherwise the host hands over and leaves. If the
// signals of a cancellation are further apart, the hosts leave one by one, and the last one saves.
namespace paceline::cluster {

bool may_be_eviction(const RunEnd& signal, const Options& options);

// Returns true if this signal to the first host stops the run, whatever the other hosts do.
bool is_stop_by_owner(const RunEnd& signal, const ClusterMap& map, const Options& options);

// Returns the signal that stops the whole run, if the hosts have reported one.
std::optional<RunEnd> find_stop_signal(const ClusterMap& map, Reports& reports,
                                       const Options& options);

}  // namespace paceline::cluster
