#include "tests/sim/lockstep/fleet.h"

#include <algorithm>
#include <cmath>
#include <numeric>

#include "paceline/base/check.h"
#include "paceline/base/text.h"
#include "tests/sim/checked_run.h"

namespace paceline::sim::lockstep {
namespace {

// The model is small, and the links are scaled to it. But they must still carry the heartbeats.
constexpr double kMinModelBytes = 16'000;
constexpr double kMinBytesPerSecond = 50'000;
constexpr double kGpt2Weights = 124e6;
constexpr std::uint64_t kLongRun = 1000;  // steps
constexpr double kLongestPass = 90;       // Seconds. Two of them must not count as a hang.

double log_uniform(Rng& rng, double low, double high) {
  return low * std::pow(high / low, rng.unit());
}

// Half of the scripts are like a Trainer, and the others like the loop of a tutorial.
Program draw_fleet_program(Rng& rng) {
  Program program{.counts = false, .multiple = 1};
  const double steps = rng.chance(1, 3) ? log_uniform(rng, 10, 100) : log_uniform(rng, 100, 996);
  const std::uint64_t epochs = 1 + rng.below(4);
  program.epoch_steps = (static_cast<std::uint64_t>(steps) + epochs - 1) / epochs;
  program.steps = epochs * program.epoch_steps;
  program.global_batch = 16U << rng.below(4);
  program.sets_seed = !rng.chance(1, 4);
  program.can_add_dry_runs = rng.chance(1, 2);
  program.may_count = !program.can_add_dry_runs;
  program.names_last_step = program.can_add_dry_runs || rng.chance(1, 4);
  if (program.can_add_dry_runs && rng.chance(1, 2))
    program.grain = program.global_batch / (4U << rng.below(2));
  if (program.can_add_dry_runs && rng.chance(1, 2)) program.validates_every = program.steps / 3;
  const std::uint64_t period =
      program.validates_every > 0 ? program.steps / 3 : program.epoch_steps;
  program.effort = {.cold = log_uniform(rng, 0.1, 5),
                    .per_pass = program.grain > 1 ? 0.3 * rng.unit() : 0,
                    .spread = rng.chance(1, 2) ? 0.6 * rng.unit() : 0,
                    .dummy = 2};
  if (program.grain > 1) rng.chance(1, 4);  // Without it, each known seed would give another fleet.
  program.effort.evaluation = 0.1 * rng.unit() * static_cast<double>(period);
  program.effort.audit_pass = 1 + rng.unit();
  return program;
}

double pass_seconds(const Speed& speed, double work) {
  const double fixed = to_seconds(speed.fixed);
  return fixed + (to_seconds(mean_of(speed.step)) - fixed) * work;
}

using Workers = std::vector<std::size_t>;

// Lists the workers of the plans that can be the best one: the main worker, that worker with the
// fastest other one, and so on.
std::vector<Workers> teams_of(const Setup& fleet) {
  const std::vector<Speed>& speeds = fleet.cluster.speeds;
  Workers all(speeds.size());
  std::iota(all.begin(), all.end(), std::size_t{0});
  std::ranges::sort(all.begin() + 1, all.end(), {},
                    [&](std::size_t w) { return pass_seconds(speeds[w], 1); });
  std::vector<Workers> teams;
  for (auto last = all.begin(); last != all.end(); ++last)
    teams.emplace_back(all.begin(), last + 1);
  return teams;
}

// Returns the shares with which these workers end an average batch soonest. Others get 0.
std::vector<std::uint64_t> best_shares(const Setup& fleet, const Workers& workers) {
  const std::vector<Speed>& speeds = fleet.cluster.speeds;
  Program average = fleet.program;
  average.effort.spread = 0;
  std::vector<std::uint64_t> shares(speeds.size());
  shares[0] = average.has_single_samples ? 1 : 2;  // The smallest part of the main worker.
  for (std::uint64_t given = shares[0]; given < average.global_batch; ++given) {
    ++shares[std::ranges::min(workers, {}, [&](std::size_t w) {
      return pass_seconds(speeds[w], average.work({0, shares[w] + 1}));
    })];
  }
  return shares;
}

// Returns the time from the first step to the last one, if these workers keep their best shares.
// They are there from the start, make no audit, and exchange as fast as a ring allows. Only the
// main worker evaluates.
double fixed_plan_seconds(const Setup& fleet, const Workers& workers) {
  const Program& program = fleet.program;
  const std::vector<Speed>& speeds = fleet.cluster.speeds;
  const std::vector<std::uint64_t> shares = best_shares(fleet, workers);
  const LinkOptions& link = *fleet.cluster.hosts.front().link;
  const double ring = 2 - 2 / static_cast<double>(workers.size());
  const double exchange =
      ring * 4 * static_cast<double>(program.padding) / static_cast<double>(link.bytes_per_second);
  double seconds = program.effort.cold * pass_seconds(speeds[workers.front()], 1);
  for (std::uint64_t step = 0, begin = 0; step < program.steps; ++step) {
    double longest = 0;
    for (std::size_t w = 0; w < shares.size(); begin += shares[w++]) {
      if (shares[w] > 0)
        longest = std::max(longest, pass_seconds(speeds[w], program.work({begin, shares[w]})));
    }
    seconds += longest + (workers.size() > 1 ? exchange + 2 * to_seconds(link.latency) : 0);
    for (const std::uint64_t period : {program.epoch_steps, program.validates_every}) {
      if (step > 0 && period > 0 && step % period == 0)
        seconds += program.effort.evaluation * pass_seconds(speeds[0], 1);
    }
  }
  return seconds;
}

// Returns the seconds of an average step if these workers keep their best shares. A short run
// measures it, so it includes the real exchanges and ends of epochs. That run has no planner, no
// audit and no slow start.
double simulated_step_seconds(Setup fleet, const Workers& workers) {
  using paceline::lockstep::Plan;
  Plan plan{.step_seconds = pass_seconds(fleet.cluster.speeds[workers.front()], 1)};
  const std::vector<std::uint64_t> shares = best_shares(fleet, workers);
  for (std::uint32_t w = 0; w < shares.size(); ++w) {
    if (shares[w] > 0) plan.shares[{w}] = shares[w];
  }
  if (plan.shares.size() < workers.size()) return HUGE_VAL;  // A smaller team has the same plan.
  if (workers.size() > 1) plan.mode = protocol::Mode::Synchronous;
  fleet.run.choose = [plan](const auto&, auto candidates, const auto&) -> std::optional<Plan> {
    const auto trains = [&](const auto& worker) { return plan.shares.contains(worker.id); };
    if (std::ranges::count_if(candidates, trains) < std::ssize(plan.shares)) return std::nullopt;
    return plan;
  };
  fleet.run.forces_sharing = true;
  fleet.run.takes_over = false;
  fleet.run.quorum.machines = static_cast<std::uint32_t>(shares.size());
  for (Speed& speed : fleet.cluster.speeds) speed.slow.clear();
  Program& program = fleet.program;
  const auto epoch_steps = static_cast<double>(program.epoch_steps);
  program.steps = 9;
  program.epoch_steps = 3;
  program.multiple = 0;
  program.effort.cold = 0;
  const Outcome outcome = run(fleet);
  PACELINE_CHECK(outcome.failure.empty() && outcome.exit_code == 0, "a fixed plan trains");
  const auto between = [&](std::size_t from, std::size_t to) {
    return to_seconds(outcome.reached.at(to) - outcome.reached.at(from));
  };
  const double first_of_epoch = (between(3, 4) + between(6, 7)) / 2;
  const double usual = (between(4, 6) + between(7, 9)) / 4;
  return usual + (first_of_epoch - usual) / epoch_steps;
}

// The model stands in for one of this size, and takes as long on its links as before.
void scale_to(Setup& fleet, double weights) {
  const double scale = weights / static_cast<double>(fleet.program.padding);
  fleet.cluster.payload_scale = scale;
  for (HostSpec& host : fleet.cluster.hosts) {
    std::uint64_t& rate = host.link->bytes_per_second;
    rate = static_cast<std::uint64_t>(scale * static_cast<double>(rate));
  }
}

bool skips_last_audit(const Program& program, const Outcome& outcome) {
  const core::AuditStats& audits = outcome.stats.lockstep->audits;
  if (!audits.shared || !audits.warning.empty()) return false;
  // Only a script's own loop has costly audits, which may be rarer.
  const std::uint64_t costly =
      program.can_add_dry_runs ? 0 : std::min<std::uint64_t>(program.steps / 2, 100);
  const std::uint64_t before_unknown_end = std::max(program.steps / 5, costly);
  return audits.shared->count >
         std::max<std::uint64_t>(10, program.names_last_step ? 0 : before_unknown_end);
}

}  // namespace

Setup draw_fleet(std::uint64_t seed) {
  Rng rng = Rng(seed).stream("fleet");
  Setup fleet{.program = draw_fleet_program(rng)};
  TestScenario& cluster = fleet.cluster;
  cluster.seed = fleet.run.seed = seed;
  rng.next();  // Without this draw, each known seed would give another fleet.
  const double step = log_uniform(rng, 0.05, 2);
  const double transfer = step * log_uniform(rng, 0.002, rng.chance(1, 4) ? 2 : 0.1);
  const double bytes = std::max(kMinModelBytes, kMinBytesPerSecond * transfer);
  fleet.program.padding = static_cast<std::uint64_t>(bytes / 4);
  const LinkOptions link{from_seconds(log_uniform(rng, 5e-5, 1e-3)),
                         static_cast<std::uint64_t>(bytes / transfer)};
  fleet.program.copy = from_seconds(step * log_uniform(rng, 0.002, 0.05));
  const double fixed_share = log_uniform(rng, 0.01, 0.4);
  const bool start_together = rng.chance(1, 2);
  const std::uint64_t hosts = 2 + rng.below(7);
  const std::uint64_t fastest = seed % 2 == 0 ? 0 : 1 + rng.below(hosts - 1);
  for (std::uint64_t host = 0; host < hosts; ++host) {
    const double own =
        step * (host == fastest ? 1 : log_uniform(rng, 1, rng.chance(1, 2) ? 3 : 30));
    cluster.speeds.push_back({.step = from_seconds(own),
                              .jitter = 0.03,
                              .fixed = from_seconds(own * fixed_share * (0.5 + rng.unit()))});
    const double start = host == 0 || start_together ? 0 : 3 * own * rng.unit();
    cluster.hosts.push_back({.joins = from_seconds(start), .link = link});
  }
  // The hosts get their workers' numbers in the order in which they join.
  std::ranges::sort(cluster.hosts, {}, &HostSpec::joins);
  if (start_together && rng.chance(1, 2))
    fleet.run.quorum.machines = static_cast<std::uint32_t>(hosts);
  return fleet;
}

Setup draw_long_fleet(std::uint64_t seed) {
  Setup fleet = draw_fleet(seed);
  Rng rng = Rng(seed).stream("long fleet");
  Program& program = fleet.program;
  TestScenario& cluster = fleet.cluster;
  const double longest_epoch = rng.chance(2, 3) ? 20 : kLongRun;
  program.epoch_steps = static_cast<std::uint64_t>(log_uniform(rng, 2, longest_epoch));
  program.steps = (kLongRun + program.epoch_steps - 1) / program.epoch_steps * program.epoch_steps;
  program.validates_every = 0;
  program.effort.evaluation = 0;
  program.effort.spread = 0;
  program.effort.cold =
      std::min(log_uniform(rng, 0.5, 20), kLongestPass / pass_seconds(cluster.speeds[0], 1));
  if (rng.chance(1, 2)) {
    program.global_batch = 3 + rng.below(6);
    program.grain = 1;
    program.has_single_samples = true;
    program.effort.per_pass = 0;
    program.effort.dummy = 1;
  }
  double fastest = HUGE_VAL;
  for (const Speed& speed : cluster.speeds) fastest = std::min(fastest, pass_seconds(speed, 1));
  for (Speed& speed : cluster.speeds) {
    if (!rng.chance(1, 3)) continue;
    const double steps = program.effort.cold + log_uniform(rng, 2, 20);
    const double max_factor = std::max(1.0, kLongestPass / pass_seconds(speed, 1));
    speed.slow = {{.factor = std::min(log_uniform(rng, 1.5, 10), max_factor),
                   .until = from_seconds(fastest * steps)}};
  }
  if (seed % 4 < 2) scale_to(fleet, kGpt2Weights);
  return fleet;
}

Outcome check_long_fleet(const Setup& fleet, const SimOptions& options) {
  constexpr double kMinEfficiency = 0.9;
  Outcome outcome = run(fleet, options);
  if (!outcome.failure.empty()) return outcome;
  const std::uint64_t half = fleet.program.steps / 2;
  const double seconds = to_seconds(outcome.reached.back() - outcome.reached.at(half));
  double best = HUGE_VAL;
  for (const Workers& team : teams_of(fleet))
    best = std::min(best, simulated_step_seconds(fleet, team));
  best *= static_cast<double>(fleet.program.steps - half);
  if (kMinEfficiency * seconds > best) {
    outcome.failure = cat("invariant 18: the second half takes ", fixed(seconds, 2),
                          " s, and with the best fixed plan ", fixed(best, 2), " s");
  }
  return outcome;
}

Outcome FleetCheck::run(const Setup& fleet, const SimOptions& options) {
  ++fleets_;
  Outcome outcome = lockstep::run(fleet, options);
  const std::vector<Speed>& speeds = fleet.cluster.speeds;
  const double alone = fixed_plan_seconds(fleet, {0});
  const double limit = alone + 0.03 * std::max({alone, 500 * pass_seconds(speeds[0], 1), 100.0});
  if (outcome.failure.empty() && outcome.seconds > limit) {
    outcome.failure =
        cat("invariant 15: the run takes ", fixed(outcome.seconds, 2), " s, its main worker ",
            fixed(alone, 2), " s, and the limit is ", fixed(limit, 2), " s");
  }
  if (outcome.failure.empty() && skips_last_audit(fleet.program, outcome))
    outcome.failure = "invariant 15: the run saves the time of its last audit, and does not say so";

  double best = HUGE_VAL;
  for (const Workers& team : teams_of(fleet))
    best = std::min(best, fixed_plan_seconds(fleet, team));
  if (fleet.program.steps < 100 || 1.3 * best > alone) return outcome;
  efficiencies_.push_back(outcome.failure.empty() ? best / outcome.seconds : 0);
  return outcome;
}

double FleetCheck::median() const {
  std::vector<double> sorted = efficiencies_;
  std::ranges::sort(sorted);
  return sorted.empty() ? 0 : sorted[(sorted.size() - 1) / 2];
}

bool FleetCheck::has_gained() const {
  return 10 * efficiencies_.size() >= 3 * fleets_ && median() >= 0.9;
}

std::string FleetCheck::summary() const {
  return cat(efficiencies_.size(), " of ", fleets_, " fleets can gain 1.3, and reach a median of ",
             fixed(median(), 3), " of the best fixed plan's speed");
}

}  // namespace paceline::sim::lockstep
