#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "paceline/base/result.h"
#include "paceline/launch/load_config.h"
#include "paceline/store/run_spec.h"

// A host's folder of prepared data may lack partitions, and the validation files (ADR 32). These
// functions say what follows for the host.
namespace paceline::launch {

// Sets data.prepared. Without the validation files, it also turns off the evaluation and all that
// depends on it. Those settings count only while this host leads.
void use_prepared_folder(store::RunSpec& spec, const std::string& folder);

// Checks that the partitions in data.prepared suffice for the run's method and its hosts.
Status check_holdings(const store::RunSpec& spec, Workers workers);

// Returns the number of stragglers that decides the placement of a prepared data set's partitions.
// It returns nothing if each host needs all data.
std::optional<std::uint32_t> stragglers_of_partitions(const store::RunSpec& spec);

// Returns true if this host cannot train the run without others.
bool lacks_partitions(const store::RunSpec::Data& data);

// Returns notices that say what this host has and lacks, and warn of partitions that train badly.
std::vector<std::string> holdings_report(const store::RunSpec& spec);

}  // namespace paceline::launch
