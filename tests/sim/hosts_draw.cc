#include <algorithm>

#include "paceline/base/text.h"
#include "tests/sim/draw.h"
#include "tests/sim/parameter_server/script.h"
#include "tests/sim/scenario.h"

// This file draws hosts, and the faults that hit them.
namespace paceline::sim {
namespace {

using std::chrono::milliseconds;
using std::chrono::seconds;

class HostsDrawer {
 public:
  HostsDrawer(TestScenario& scenario, Duration length)
      : scenario_(scenario), length_(length), rng_(Rng(scenario.seed).stream("drawn hosts")) {}

  // Each kind of fault is off in half of the runs, so that no kind hides another one.
  void draw() {
    draw_hosts();
    draw_options();
    for (std::uint64_t n = some(3); n > 0; --n) draw_partition();
    for (std::uint64_t n = some(4); n > 0; --n) draw_cut();
    for (std::uint64_t n = some(3); n > 0; --n) draw_fault(HostFault::Kind::SwitchOff);
    for (std::uint64_t n = some(3); n > 0; --n) draw_fault(HostFault::Kind::Pause);
    for (const auto kind :
         {HostFault::Kind::Leave, HostFault::Kind::Remove, HostFault::Kind::Save}) {
      if (one_in(5)) draw_fault(kind);
    }
    for (std::uint64_t n = some(4); n > 0; --n) draw_kill();
    scenario_.agent.is_scheduled = one_in(3);
    if (scenario_.agent.is_scheduled) draw_fault(HostFault::Kind::Leave);
    fit_quorum();
  }

  // With a slow start, a run may lose its last replica although most of its hosts are on.
  void draw_reboots() {
    const auto machines = static_cast<Site>(3 + rng_.below(3));
    scenario_.hosts.assign(machines, {.link = LinkOptions{.latency = up_to(milliseconds(2))}});
    scenario_.run.workers = machines;
    draw_options();
    cluster::Options& agent = scenario_.agent;
    agent.rejoin_timeout = scenario_.run.timeouts.rejoin = seconds(40);
    scenario_.run.timeouts.start = seconds(120);
    const Duration start = seconds(5) + up_to(seconds(35));
    const bool goes_in_turn = !one_in(4);
    Time at = start + up_to(length_ / 2);
    for (std::uint64_t n = 0, count = machines + rng_.below(4); n < count; ++n) {
      HostFault fault{.kind = HostFault::Kind::Reboot, .at = at};
      fault.length = seconds(1) + up_to(one_in(8) ? seconds(60) : one_in(2) ? start : seconds(5));
      if (!one_in(5)) fault.site = goes_in_turn ? static_cast<Site>(n % machines) : a_machine();
      scenario_.host_faults.push_back(fault);
      at += up_to(one_in(2) ? seconds(3) : fault.length + seconds(8));
      for (Site machine = 0; machine < machines; ++machine) {
        if (fault.site.value_or(machine) != machine) continue;
        scenario_.hosts.push_back({.link = scenario_.hosts[machine].link, .reboot_of = machine});
      }
    }
    scenario_.start_at.assign(scenario_.hosts.size(), start);
    agent.min_machines = scenario_.run.quorum.machines = machines;
    agent.join_timeout = scenario_.run.quorum.timeout = scenario_.hosts_calm_from() + seconds(120);
  }

 private:
  bool one_in(std::uint64_t n) { return rng_.chance(1, n); }
  std::uint64_t some(std::uint64_t max_value) { return one_in(2) ? 0 : 1 + rng_.below(max_value); }
  Duration up_to(Duration max_value) { return Duration{rng_.between(0, max_value.count())}; }
  Site a_site() { return static_cast<Site>(rng_.below(scenario_.hosts.size())); }
  Site a_machine() { return static_cast<Site>(rng_.below(scenario_.run.workers)); }
  // A fault often hits while the run recovers from the one before.
  Time a_time() {
    const Duration soon = one_in(2) ? milliseconds(100) : 2 * scenario_.agent.election_timeout;
    return last_ = one_in(3) ? last_ + up_to(soon) : up_to(length_);
  }
  Duration a_length() { return up_to(one_in(3) ? seconds(3) : seconds(30)); }

  void draw_hosts() {
    const bool has_routers = one_in(2);
    const bool has_latecomers = one_in(2);
    scenario_.run.workers = 0;
    for (std::uint64_t n = 2 + rng_.below(6); n > 0; --n) {
      const HostSpec host{.workers = one_in(5) ? 2U : 1U,
                          .is_reachable = !has_routers || !one_in(3),
                          .joins = up_to(has_latecomers && one_in(2) ? length_ : milliseconds(300)),
                          .link = LinkOptions{.latency = up_to(milliseconds(one_in(4) ? 60 : 2))}};
      scenario_.hosts.push_back(host);
      scenario_.run.workers += host.workers;
    }
    if (one_in(2)) scenario_.network.jitter = up_to(milliseconds(5));
    if (one_in(2)) scenario_.agent_faults = {1 + rng_.below(10), 100};
    scenario_.calm_from = length_ + seconds(20);
  }

  // These follow store/run_spec.cc. An agent ends a process that has waited for too long.
  void draw_options() {
    cluster::Options& agent = scenario_.agent;
    core::Timeouts& timeouts = scenario_.run.timeouts;
    agent.election_timeout = seconds(1) + up_to(seconds(2));
    agent.lost_after = timeouts.silence = seconds(6) + up_to(seconds(9));
    agent.server_timeout = timeouts.server = timeouts.workers = timeouts.save = seconds(70);
    agent.minority_timeout = seconds(120);
    scenario_.give_up = seconds(200);
    agent.both_go_on = !one_in(3);
    agent.server_hosts = one_in(4) ? 3 : 1;
    if (one_in(4)) scenario_.run.quorum.machines = 1 + a_site();
  }

  // The first step must not wait for a host that is gone for good, or give up during a cut.
  void fit_quorum() {
    core::QuorumOptions& quorum = scenario_.run.quorum;
    auto staying = static_cast<std::uint32_t>(scenario_.hosts.size());
    for (const HostFault& fault : scenario_.host_faults) {
      using enum HostFault::Kind;
      if (staying > 1 && (fault.kind == SwitchOff || fault.kind == Leave || fault.kind == Remove))
        --staying;
    }
    scenario_.agent.min_machines = quorum.machines = std::min(quorum.machines, staying);
    scenario_.agent.join_timeout = quorum.timeout = scenario_.hosts_calm_from() + seconds(60);
  }

  // Hosts may change sides while the partition lasts.
  void draw_partition() {
    std::vector<Site> side;
    for (Site site = 0; site < scenario_.hosts.size(); ++site) {
      if (one_in(2)) side.push_back(site);
    }
    Time begin = a_time();
    for (std::uint64_t phases = 1 + some(2); phases > 0; --phases) {
      const Time end = begin + a_length();
      partition(scenario_, side, std::exchange(begin, end), end);
      if (const Site mover = a_site(); std::erase(side, mover) == 0) side.push_back(mover);
    }
  }

  // A cut hits one pair of hosts, or all that one host sends, or all that it should get.
  void draw_cut() {
    const Site site = a_site();
    const Time begin = a_time();
    const Time end = begin + a_length();
    const std::optional<Site> only = one_in(2) ? std::optional(a_site()) : std::nullopt;
    const std::uint64_t ways = rng_.below(only ? 3 : 2);
    for (Site other = 0; other < scenario_.hosts.size(); ++other) {
      if (other == site || only.value_or(other) != other) continue;
      if (ways != 0) scenario_.host_cuts.push_back({site, other, begin, end});
      if (ways != 1) scenario_.host_cuts.push_back({other, site, begin, end});
    }
  }

  void draw_fault(HostFault::Kind kind) {
    HostFault fault{.kind = kind, .at = a_time(), .is_ruthless = one_in(20)};
    if (!one_in(3)) fault.site = a_site();
    if (kind == HostFault::Kind::Pause) fault.length = a_length();
    scenario_.host_faults.push_back(fault);
  }

  void draw_kill() {
    const auto index = static_cast<std::uint32_t>(rng_.below(3));
    const NodeId nodes[] = {kCoordinator, server_node(index), worker_node({a_site()})};
    scenario_.faults.push_back({.node = nodes[rng_.below(std::size(nodes))], .at = a_time()});
  }

  TestScenario& scenario_;
  Duration length_;
  Rng rng_;
  Time last_{};
};

// The policy and the optimizer are drawn as for one host. The model and the budget are tiny.
TestScenario draw_run_on(decltype(add_hosts) add, std::uint64_t seed, Duration min_length) {
  const TestScenario drawn = draw_sound_workers(seed);
  Rng rng = Rng(seed).stream("run on hosts");
  TestScenario scenario{
      {.seed = seed, .policy = drawn.policy, .run = drawn.run, .parameter_count = 12}};
  const Duration length = min_length + Duration{rng.between(0, Duration(seconds(20)).count())};
  add(scenario, length);
  scenario.limit = std::chrono::minutes(30);
  parameter_server::CoordinatorOptions& run = scenario.run;
  const std::uint64_t steps = 8 + rng.below(25);  // For each worker, roughly.
  run.code.clear();
  run.servers = static_cast<std::uint32_t>(1 + rng.below(3));
  run.samples = steps * run.workers * run.batch_size;
  run.checkpoints.every_samples = rng.chance(1, 2) ? 1 + rng.below(run.samples / 3) : 0;
  if (seed % 3 == 0) run.checkpoints.every = seconds(10);
  run.evaluation = {.enabled = rng.chance(1, 4)};
  for (std::uint32_t w = 0; w < run.workers; ++w) {
    const auto slowdown = static_cast<std::int64_t>(rng.chance(1, 4) ? 2 : 1);
    scenario.speeds.push_back(
        {.step = slowdown * length / static_cast<std::int64_t>(steps), .jitter = 0.2 * rng.unit()});
  }
  if (rng.chance(1, 2)) return scenario;
  ScriptOptions script{.reads_ahead = rng.below(4), .epochs = 1 + rng.below(3)};
  scenario.dataset_size = steps * run.workers / script.epochs;
  run.checkpoints.every_samples /= run.batch_size;
  if (rng.chance(1, 2)) {
    script.positions = 2 + rng.below(10);
    script.may_count = scenario.seed % 3 > 0;
    scenario.dataset_size = steps * script.positions / script.epochs;
  }
  run_as_script(scenario, std::move(script));
  return scenario;
}

// The machines hold equal parts in groups, or share a disk, or hold whatever they have got.
void draw_holdings(TestScenario& scenario, Rng& rng, std::uint64_t stragglers) {
  std::vector<HostSpec>& hosts = scenario.hosts;
  const auto machines = static_cast<std::uint64_t>(
      std::ranges::count_if(hosts, [](const HostSpec& host) { return !host.reboot_of; }));
  const std::uint64_t groups = std::max<std::uint64_t>(machines / (stragglers + 1), 1);
  const std::uint64_t layout = rng.below(4);
  for (std::uint32_t partition = 0; partition < scenario.run.data_partitions; ++partition) {
    const std::uint64_t keeper = rng.below(machines);
    for (std::uint64_t site = 0; site < machines; ++site) {
      const bool is_in_group = site % groups == partition % groups;
      const bool has_got_it = site == keeper || rng.chance(1, 2);
      if (layout == 0 || (layout == 1 ? has_got_it : is_in_group))
        hosts[site].partitions.push_back(partition);
    }
  }
  for (HostSpec& host : hosts) {
    if (!host.reboot_of) continue;
    const bool has_other_disk = rng.chance(1, 8);
    host.partitions = hosts[has_other_disk ? rng.below(machines) : *host.reboot_of].partitions;
  }
}

// Returns the best time of a step if all hosts hold all partitions. `steps` has each host's time
// for one partition. The fastest hosts lead the groups, and each partition goes where it ends
// first.
Duration best_pace(std::vector<Duration> steps, std::uint64_t stragglers,
                   std::uint32_t partitions) {
  std::ranges::sort(steps);
  steps.resize(steps.size() / (stragglers + 1));
  std::vector<Duration> ends;
  for (const Duration step : steps) {
    for (std::int64_t count = 1; count <= partitions; ++count) ends.push_back(count * step);
  }
  std::ranges::sort(ends);
  return ends[partitions - 1];
}

// Within 20 s one host changes its speed for good. Another one may die, and so may the coordinator.
// Short stalls go on until the end.
TestScenario draw_shared_disk(std::uint64_t seed) {
  Rng rng = Rng(seed).stream("shared disk");
  const auto up_to = [&](Duration max_value) {
    return Duration{rng.between(0, max_value.count())};
  };
  const auto hosts = static_cast<Site>(3 + rng.below(4));
  const std::uint64_t stragglers = rng.below(hosts < 5 ? 2 : 3);
  TestScenario scenario{{.seed = seed, .parameter_count = 12, .dataset_size = 0}};
  parameter_server::CoordinatorOptions& run = scenario.run;
  run.workers = run.quorum.machines = scenario.agent.min_machines = hosts;
  run.code = cat("frc:s=", stragglers);
  run.batch_size = 2;
  run.data_partitions = static_cast<std::uint32_t>(4 + rng.below(12));
  HostSpec host{.link = LinkOptions{.latency = up_to(milliseconds(2))}};
  for (std::uint32_t partition = 0; partition < run.data_partitions; ++partition) {
    scenario.dataset_size += scenario.partition_sizes.emplace_back(20 + rng.below(20));
    host.partitions.push_back(partition);
  }
  const double jitter = 0.15 * rng.unit();
  std::vector<Duration> steps;
  for (Site site = 0; site < hosts; ++site) {
    host.joins = site * milliseconds(200);  // So each host's rank is its site.
    scenario.hosts.push_back(host);
    steps.push_back(milliseconds(100) + up_to(milliseconds(rng.chance(1, 2) ? 300 : 30)));
    const Time stall = up_to(seconds(150));
    scenario.speeds.push_back(
        {.step = steps.back(), .jitter = jitter, .slow = {{2, stall, stall + seconds(2)}}});
  }
  const Duration fastest = best_pace(steps, stragglers, run.data_partitions);

  // Without stragglers a slow host may be idle. The run would notice its recovery only much later.
  const std::uint64_t changes = rng.below(hosts);
  const Time change = seconds(5) + up_to(seconds(15));
  const bool recovers = stragglers > 0 && rng.chance(1, 2);
  scenario.speeds[changes].slow.push_back(recovers ? SlowPhase{3, {}, change}
                                                   : SlowPhase{3, change, scenario.limit});
  if (!recovers) steps[changes] *= 3;
  const auto victim = static_cast<Site>(1 + rng.below(hosts - 1));
  const bool dies = rng.chance(1, 2);
  scenario.host_faults = {{.kind = dies ? HostFault::Kind::SwitchOff : HostFault::Kind::Pause,
                           .site = victim,
                           .at = seconds(3) + up_to(seconds(15)),
                           .length = up_to(seconds(5))}};
  if (dies) steps.erase(steps.begin() + victim);
  if (rng.chance(1, 4)) scenario.faults = {{.node = kCoordinator, .at = up_to(seconds(20))}};
  scenario.agent.lost_after = run.timeouts.silence = seconds(8);

  // The run ignores a gain below 10%, and its medians have some of the jitter.
  const Duration best = best_pace(steps, stragglers, run.data_partitions);
  scenario.balance = {from_seconds(to_seconds(best) * 1.12 * (1 + jitter)) + milliseconds(10), 6};
  const auto updates = static_cast<std::uint64_t>(seconds(20) / fastest +
                                                  std::max<std::int64_t>(seconds(60) / best, 100));
  run.samples = (updates + Balance::kLastSteps) * run.data_partitions * run.batch_size;
  return scenario;
}

}  // namespace

void add_hosts(TestScenario& scenario, Duration length) { HostsDrawer(scenario, length).draw(); }

void add_reboots(TestScenario& scenario, Duration length) {
  HostsDrawer(scenario, length).draw_reboots();
}

TestScenario draw_hosts(std::uint64_t seed) { return draw_run_on(add_hosts, seed, seconds(5)); }

TestScenario draw_reboots(std::uint64_t seed) {
  TestScenario scenario = draw_run_on(add_reboots, seed, seconds(40));
  scenario.run.checkpoints.every = seconds(3 + seed % 8);
  return scenario;
}

TestScenario draw_freezes(std::uint64_t seed) {
  Rng rng = Rng(seed).stream("freezes");
  const auto up_to = [&](Duration max_value) {
    return Duration{rng.between(0, max_value.count())};
  };
  const std::uint64_t s = 1 + rng.below(2);
  const auto hosts = static_cast<Site>(2 * s + 1 + rng.below(3));  // A majority remains.
  TestScenario scenario{{.seed = seed, .parameter_count = 12}};
  for (Site site = 0; site < hosts; ++site)
    scenario.hosts.push_back({.link = LinkOptions{.latency = up_to(milliseconds(3))}});
  parameter_server::CoordinatorOptions& run = scenario.run;
  run.workers = run.quorum.machines = scenario.agent.min_machines = hosts;
  run.servers = static_cast<std::uint32_t>(1 + rng.below(2));
  run.code = cat(rng.chance(1, 2) ? "frc" : "crc", ":s=", s);
  if (rng.chance(1, 2)) {
    run.code = cat("lowrank(", run.code, ")");
    scenario.tensors = {{12, 10}, {6, 1}};
    scenario.parameter_count = 126;
  }
  run.checkpoints.every = seconds(5);
  // A step has s + 1 partitions, and takes 0.6 s.
  scenario.speeds = {{.step = milliseconds(600 / (s + 1)), .jitter = 0.05}};
  scenario.longest_step = milliseconds(1500);
  run.samples = 60 * hosts * run.batch_size;
  scenario.agent.lost_after = run.timeouts.silence = seconds(6) + up_to(seconds(9));
  scenario.agent.minority_timeout = seconds(30);
  const Time begin = seconds(4) + up_to(seconds(2));
  for (std::uint64_t count = 0; count < s; ++count) {
    using enum HostFault::Kind;
    scenario.host_faults.push_back({.kind = rng.chance(1, 4) ? SwitchOff : Pause,
                                    .site = static_cast<Site>(1 + rng.below(hosts - 1)),
                                    .at = begin + up_to(seconds(rng.chance(1, 2) ? 0 : 15)),
                                    .length = up_to(seconds(25))});
  }
  return scenario;
}

TestScenario draw_stalls(std::uint64_t seed) {
  Rng rng = Rng(seed).stream("stalls");
  const auto up_to = [&](Duration max_value) {
    return Duration{rng.between(0, max_value.count())};
  };
  const auto hosts = static_cast<Site>(2 + rng.below(4));
  const std::uint64_t low = rng.below(4);
  TestScenario scenario{{.seed = seed, .parameter_count = 12}};
  scenario.policy = seed % 2 == 0 ? cat("dssp:", low, "-", low + rng.below(13))
                                  : cat("elastic_bsp:", 1 + rng.below(15));
  Duration slowest{};
  for (Site site = 0; site < hosts; ++site) {
    const Duration step = milliseconds(150) + up_to(milliseconds(300));
    slowest = std::max(slowest, step);
    scenario.speeds.push_back({.step = step, .jitter = 0.05});
    scenario.hosts.push_back({.link = LinkOptions{.latency = up_to(milliseconds(3))}});
  }
  parameter_server::CoordinatorOptions& run = scenario.run;
  run.workers = run.quorum.machines = scenario.agent.min_machines = hosts;
  run.servers = static_cast<std::uint32_t>(1 + rng.below(2));
  run.samples = 40 * hosts * run.batch_size;
  run.checkpoints.every = seconds(5);
  if (rng.chance(1, 4)) run.compression = Compression::Int4;
  scenario.agent.lost_after = run.timeouts.silence = seconds(6) + up_to(seconds(9));
  scenario.agent.minority_timeout = seconds(30);

  const Site victims = hosts == 5 ? 2 : 1;  // A majority remains.
  const std::uint64_t first = rng.below(hosts - 1);
  for (Site victim = 0; victim < victims; ++victim) {
    using enum HostFault::Kind;
    scenario.host_faults.push_back({.kind = rng.chance(1, 4) ? SwitchOff : Pause,
                                    .site = static_cast<Site>(1 + (first + victim) % (hosts - 1)),
                                    .at = seconds(4) + up_to(seconds(4)),
                                    .length = up_to(seconds(12))});
  }
  // The timeout is four steps, and another worker needs one step for the samples. If a second
  // frozen host gets those samples, it has twice the timeout. Half a second covers the timers.
  scenario.longest_step = (victims == 1 ? 6 : 15) * slowest + victims * milliseconds(500);

  if (rng.chance(1, 2)) return scenario;
  ScriptOptions script{.reads_ahead = rng.below(4), .epochs = 1 + rng.below(3)};
  if (rng.chance(1, 2)) script.positions = 2 + rng.below(10);
  script.may_count = seed % 3 > 0;
  scenario.dataset_size = 100 * script.positions / script.epochs;
  run_as_script(scenario, std::move(script));
  return scenario;
}

TestScenario draw_partitioned(std::uint64_t seed) {
  if (seed % 8 == 0) return draw_shared_disk(seed);
  Rng rng = Rng(seed).stream("partitioned data");
  TestScenario scenario{{.seed = seed, .parameter_count = 12}};
  parameter_server::CoordinatorOptions& run = scenario.run;
  run = draw_sound_workers(seed).run;
  const bool has_reboots = rng.chance(1, 4);
  const Duration length = seconds((has_reboots ? 40 : 5) + rng.below(20));
  (has_reboots ? add_reboots : add_hosts)(scenario, length);
  scenario.limit = std::chrono::minutes(30);

  const std::uint64_t stragglers = rng.below(3);
  run.code = cat("frc:s=", stragglers);
  if (rng.chance(1, 4)) {
    run.code = cat("lowrank(", run.code, ")");
    scenario.tensors = {{12, 10}, {6, 1}};
    scenario.parameter_count = 126;
  }
  run.data_partitions = static_cast<std::uint32_t>(2 + rng.below(8));
  scenario.dataset_size = 0;
  for (std::uint32_t partition = 0; partition < run.data_partitions; ++partition)
    scenario.dataset_size += scenario.partition_sizes.emplace_back(1 + rng.below(40));
  draw_holdings(scenario, rng, stragglers);

  const auto steps = static_cast<std::int64_t>(8 + rng.below(25));
  run.servers = static_cast<std::uint32_t>(1 + rng.below(2));
  run.samples =
      static_cast<std::uint64_t>(steps) * run.data_partitions * run.batch_size - rng.below(2);
  run.checkpoints = {.every = seconds(rng.chance(1, 2) ? 10 : 0)};
  run.evaluation = {.enabled = rng.chance(1, 4)};
  for (std::size_t rank = 0; rank < 2 * scenario.hosts.size(); ++rank) {
    const Duration step = length / steps / run.data_partitions * rng.between(1, 5);
    const Time change{rng.between(0, 2 * length.count())};
    scenario.speeds.push_back({.step = step, .jitter = 0.2});
    if (rng.chance(1, 3)) scenario.speeds.back().slow = {{3, change, change + length}};
  }
  return scenario;
}

void partition(TestScenario& scenario, const std::vector<Site>& side, Time begin, Time end) {
  for (const Site site : side) {
    for (Site other = 0; other < scenario.hosts.size(); ++other) {
      if (std::ranges::find(side, other) != side.end()) continue;
      scenario.host_cuts.insert(scenario.host_cuts.end(),
                                {{site, other, begin, end}, {other, site, begin, end}});
    }
  }
}

std::string describe_hosts(const TestScenario& scenario) {
  if (scenario.hosts.size() < 2) return {};
  std::string text = cat(", ", scenario.hosts.size(), " hosts");
  for (Site site = 1; site < scenario.hosts.size(); ++site) {
    if (!scenario.hosts[site].is_reachable) text += cat(", ", site, " only dials out");
  }
  return cat(text, ", ", scenario.host_cuts.size(), " cuts and ", scenario.host_faults.size(),
             " faults of hosts", scenario.agent.both_go_on ? "" : ", the first of two goes on");
}

}  // namespace paceline::sim
