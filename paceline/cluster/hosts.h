#pragma once

#include <string>

#include "paceline/cluster/parts.h"
#include "paceline/cluster/reports.h"

// The leader changes the map's hosts with these functions. They erase only hosts without a vote.
namespace paceline::cluster {

// Adds the host with the lowest free ranks, unless the map has its key already.
Status admit(ClusterMap& map, Offer offer, const Options& options);

// Finds the former hosts of the machines that have just joined, whose ids begin at `first_new`.
// They count as lost at once, and not only after Options::lost_after.
void retire_restarted_hosts(ClusterMap& map, HostId first_new, Reports& reports,
                            const Options& options);

// Nobody but this host can derive the new token from the old one.
void change_token(ClusterMap& map, const Options& options);

// Sets the presence of each host from its reports, and erases those that are gone for good.
void judge_hosts(ClusterMap& map, Reports& reports, const Options& options);

// Returns true if the host could lead the run and hold its shards.
bool can_take_over(const Host& host);
// Returns another host that can take over, or null.
const Host* successor_of(const ClusterMap& map, HostId host);

bool holds_a_shard(const ClusterMap& map, HostId host);

std::string name_of(const ClusterMap& map, HostId host);  // "lab-2 (10.0.0.2:7077)"

// Tells the user of this host what has changed.
void announce(const ClusterMap& before, const ClusterMap& map, const Parts& parts);

}  // namespace paceline::cluster
