#pragma once

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "tests/sim/lockstep/setup.h"
#include "tests/sim/scenario.h"

// These functions turn a seed into a whole run with its faults. So a sweep over seeds tries cases
// that nobody has thought of, and one number repeats a failure.
namespace paceline::sim {

// Draws the sizes, policy, speeds, network, faults and timeouts from a seed. It also draws which
// kinds of faults are on (swarm testing).
TestScenario draw_scenario(std::uint64_t seed);
TestScenario draw_sound_workers(std::uint64_t seed);  // The same, without corrupt gradients.
// Draws all that a scenario file (tests/scenarios) leaves open. `file` is the file's content.
Result<TestScenario> draw_scenario(std::uint64_t seed, std::string_view file);

// Draws a small run on up to seven hosts, with the faults of hosts.
TestScenario draw_hosts(std::uint64_t seed);
TestScenario draw_reboots(std::uint64_t seed);  // The same with add_reboots().
// Draws a coded run in which up to s hosts freeze or die at a time, but never the master.
TestScenario draw_freezes(std::uint64_t seed);
// Draws a run under dssp or elastic_bsp in which hosts freeze or die, but never the master.
TestScenario draw_stalls(std::uint64_t seed);
// Draws a run under a repetition code whose hosts hold some partitions of the data. It has the
// faults of draw_hosts() or of draw_reboots(), so a partition may be missing for a while, or for
// good. The speeds are unequal, and change. Each eighth run is a long one on a shared disk, which
// must reach a good pace.
TestScenario draw_partitioned(std::uint64_t seed);
// Draws one of the runs above, and gives its model tables and an optimizer that can train them.
TestScenario draw_tables(std::uint64_t seed);
// Draws one of the runs above, in which stale gradients may make SGD unstable.
TestScenario draw_unstable(std::uint64_t seed);
// Draws one of the runs above on distant hosts, under a policy whose workers compute ahead.
TestScenario draw_ahead(std::uint64_t seed);
// Draws one of the runs above, with updates that take about as long as the passes.
TestScenario draw_busy(std::uint64_t seed);
// Adds such hosts and faults to a scenario, and sets its number of workers and its timeouts. The
// faults begin within `length`.
void add_hosts(TestScenario& scenario, Duration length);
// Like add_hosts(), but the hosts reboot, often while the scripts of others still start.
void add_reboots(TestScenario& scenario, Duration length);
// Cuts all links between the hosts in `side` and the others.
void partition(TestScenario& scenario, const std::vector<Site>& side, Time begin, Time end);
std::string describe_hosts(const TestScenario& scenario);

std::string describe(const TestScenario& scenario);

namespace lockstep {

Setup draw_setup(std::uint64_t seed);
Setup draw_hosts(std::uint64_t seed);  // The run is small, and the faults hit whole hosts.
Setup draw_reboots(std::uint64_t seed);
// One of the two above, with merges or with synchronous steps that can be repeated, and with stalls
// on all workers.
Setup draw_rough(std::uint64_t seed);
std::string describe(const Setup& setup);

}  // namespace lockstep
}  // namespace paceline::sim
