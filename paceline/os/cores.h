#pragma once

#include <string>

namespace paceline::os {

// Returns the number of cores that the calling thread should keep busy, and at least 1. It respects
// the thread's affinity, and the cpuset and the CPU quota of a container or a job in Slurm. The
// `processes` that share this container, job or machine each get an equal part of it.
// A test puts its own /proc and /sys below `root`.
unsigned usable_cores(unsigned processes = 1, const std::string& root = "");

}  // namespace paceline::os
