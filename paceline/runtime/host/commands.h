#pragma once

#include <cstdint>
#include <string>

#include "paceline/cluster/cluster_map.h"
#include "paceline/cluster/io.h"
#include "paceline/os/process.h"
#include "paceline/store/run_folder.h"
#include "paceline/store/run_spec.h"

namespace paceline::runtime {

// The command lines of a host's children depend on these facts.
struct Programs {
  std::string paceline;     // See HostOptions::paceline.
  std::uint32_t size = 0;   // Number of workers with which the run began.
  std::string status_file;  // File from which a script reads the run's status.
  bool is_first_host = false;
  bool run_is_resumed = false;      // Whether the first host has --resume.
  bool resumes_on_restart = false;  // See HostOptions.
  std::string host = {};            // See advertised_host().
  bool is_open = false;             // Whether other hosts may join.
};

// Returns the IP address or name at which the other hosts reach this one. A host that only dials
// out has none, and gets the most likely address of its machine.
std::string advertised_host(const cluster::ClusterMap& map, HostId self);

// The process may change its working directory, so it gets the run's folder as an absolute path.
os::ProcessSpec command_of(const cluster::Spawn& spawn, const store::RunSpec& spec,
                           const store::RunFolder& folder, const Programs& programs);

}  // namespace paceline::runtime
