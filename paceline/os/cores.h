#pragma once

namespace paceline::os {

// Returns the number of cores on which the calling thread may run. Under taskset, Slurm or a
// container's cpuset, that is less than std::thread::hardware_concurrency().
unsigned usable_cores();

}  // namespace paceline::os
