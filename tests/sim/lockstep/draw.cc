#include "tests/sim/draw.h"

#include <algorithm>
#include <cmath>
#include <numeric>
#include <set>

#include "paceline/base/text.h"
#include "paceline/sim/lockstep/model.h"

// This file draws a Setup from a seed.
namespace paceline::sim::lockstep {
namespace {

using std::chrono::milliseconds;
using std::chrono::seconds;

class SetupDrawer {
 public:
  explicit SetupDrawer(std::uint64_t seed) : rng_(Rng(seed).stream("lockstep")) {
    setup_.cluster.seed = setup_.run.seed = seed;
  }

  Setup draw() {
    draw_program();
    draw_workers();
    draw_options();
    if (!one_in(4)) draw_faults();
    draw_gradients();
    draw_pauses();
    draw_agents();
    if (one_in(4)) draw_stalls(setup_);
    setup_.cluster.agent.trusts_all = !one_in(4);
    draw_audits();
    return std::move(setup_);
  }

  Setup draw_with_hosts() {
    draw_program();
    Program& program = setup_.program;
    program.padding = 0;
    program.validation = std::min<Duration>(program.validation, seconds(2));
    draw_options();
    length_ = seconds(5) + up_to(seconds(60));
    TestScenario& cluster = setup_.cluster;
    add_hosts(cluster, length_ / 3);
    if (cluster.seed % 5 == 0)
      cluster.run.workers -= std::exchange(cluster.hosts.front().workers, 0);
    setup_.run.workers = cluster.hosts.front().workers;
    setup_.run.timeouts = cluster.run.timeouts;
    setup_.run.quorum = cluster.run.quorum;
    const double step = to_seconds(length_) / static_cast<double>(program.steps);
    for (std::uint32_t w = 0; w < cluster.run.workers; ++w) {
      const Duration own = from_seconds(std::min(step * scale(0.7, 2), 10.0));
      cluster.speeds.push_back({.step = own, .jitter = 0.2 * rng_.unit(), .fixed = up_to(own / 2)});
    }
    draw_audits();
    return std::move(setup_);
  }

  Setup draw_with_reboots() {
    draw_program();
    Program& program = setup_.program;
    program.padding = 0;
    program.validation = std::min<Duration>(program.validation, seconds(2));
    draw_options();
    setup_.run.checkpoints.every = seconds(2) + up_to(seconds(10));
    length_ = seconds(60) + up_to(seconds(120));
    TestScenario& cluster = setup_.cluster;
    add_reboots(cluster, length_ / 3);
    setup_.run.timeouts = cluster.run.timeouts;
    setup_.run.quorum = cluster.run.quorum;
    const double step = to_seconds(length_) / static_cast<double>(program.steps);
    for (std::uint32_t w = 0; w < cluster.run.workers; ++w)
      cluster.speeds.push_back({.step = from_seconds(std::min(step * scale(0.7, 2), 10.0))});
    draw_audits();
    return std::move(setup_);
  }

  Setup draw_rough() {
    Setup setup = setup_.cluster.seed % 4 == 0 ? draw_with_hosts() : draw();
    paceline::lockstep::Options& run = setup.run;
    run.merges = setup.cluster.seed % 3 == 0;
    run.forces_sharing = !run.merges;
    run.merge_steps.reset();
    run.compression.reset();
    if (run.merges) run.compression = one_in(2) ? Compression::Sparse : Compression::Float32;
    if (run.compression == Compression::Float32) run.merge_steps = 2;
    setup.program.exchanges = 1;
    setup.program.skips_alone = false;
    draw_stalls(setup);
    return setup;
  }

 private:
  bool one_in(std::uint64_t n) { return rng_.chance(1, n); }
  Duration up_to(Duration max_duration) { return Duration{rng_.between(0, max_duration.count())}; }
  // Each order of magnitude between the two is as likely.
  double scale(double low, double high) { return low * std::pow(high / low, rng_.unit()); }

  void draw_program() {
    Program& program = setup_.program;
    program.global_batch = one_in(8) ? 1 : 2 + rng_.below(15);
    if (one_in(3))
      program.min_part = 1 + rng_.below(std::min<std::uint64_t>(program.global_batch, 4));
    if (one_in(4)) program.grain = 1 + rng_.below(4);
    program.steps = 1 + rng_.below(one_in(4) ? 80 : 30);
    program.names_last_step = one_in(2);
    if (!one_in(4)) {
      program.epoch_steps = 1 + program.steps / (1 + rng_.below(5));
      if (!program.names_last_step) program.steps = program.epoch_steps * (1 + rng_.below(4));
      if (one_in(5) && program.epoch_steps > 1)
        program.breaks_after = 1 + rng_.below(program.epoch_steps - 1);
      program.breaks_in_step = one_in(2);
    }
    if (one_in(5)) program.exchanges = 2;
    if (one_in(6)) program.skips_every = 2 + rng_.below(9);
    program.skips_alone = program.skips_every > 0 && one_in(2);
    if (one_in(2)) program.validation = from_seconds(scale(0.001, 25));
    if (!one_in(4)) program.copy = from_seconds(scale(1e-5, 0.03));
    if (one_in(25) && program.steps < 20) program.padding = 70'000;  // It is sent in three buckets.
    if (setup_.cluster.seed % 7 < 2) program.validates_every = 2 + setup_.cluster.seed % 11;
  }

  // A run whose fastest worker has too little memory slices without an audit.
  void draw_audits() {
    if (one_in(2) || !setup_.capacities.empty()) return;
    Program& program = setup_.program;
    program.multiple = std::gcd(program.global_batch, 1 + rng_.below(program.global_batch));
    program.can_add_dry_runs = setup_.cluster.seed % 3 == 0;
    if (program.can_add_dry_runs && setup_.cluster.seed % 4 < 2) program.effort = {.spread = 0.3};
  }

  void draw_workers() {
    TestScenario& cluster = setup_.cluster;
    const auto workers = static_cast<std::uint32_t>(1 + rng_.below(one_in(4) ? 8 : 4));
    setup_.run.workers = one_in(2) ? workers : static_cast<std::uint32_t>(1 + rng_.below(workers));
    cluster.hosts = {{.workers = setup_.run.workers}};
    const double step = scale(0.01, 1);
    length_ = from_seconds(step * static_cast<double>(setup_.program.steps)) + milliseconds(100);
    if (one_in(2)) cluster.network.jitter = up_to(milliseconds(2));
    const bool has_capacities = one_in(5);
    for (std::uint32_t w = 0; w < workers; ++w) {
      const double own = one_in(2) ? step : step * scale(0.5, one_in(4) ? 20 : 3);
      Speed speed{.step = from_seconds(own)};
      if (one_in(2)) speed.jitter = 0.5 * rng_.unit();
      if (one_in(2)) speed.fixed = up_to(from_seconds(one_in(3) ? own : own / 4));
      if (one_in(3)) {
        const Time from = up_to(length_);
        speed.slow.push_back({std::min(scale(0.3, 10), 20 / own), from, from + up_to(length_)});
      }
      cluster.speeds.push_back(speed);
      const bool is_remote = w >= setup_.run.workers;
      const Duration starts = up_to(is_remote && one_in(2) ? length_ : milliseconds(50));
      if (is_remote) {
        const LinkOptions link{from_seconds(scale(1e-4, 0.1)),
                               static_cast<std::uint64_t>(scale(1e5, 1e9))};
        cluster.hosts.push_back({.joins = starts, .link = link});
      } else {
        cluster.start_at.push_back(starts);
      }
      const Program& program = setup_.program;
      const bool is_small = w > 0 && one_in(2);
      if (has_capacities) {
        setup_.capacities.push_back(is_small ? program.min_part + rng_.below(program.global_batch)
                                             : program.global_batch * (1 + rng_.below(2)));
      }
    }
  }

  void draw_options() {
    paceline::lockstep::Options& run = setup_.run;
    if (one_in(2)) {
      run.forces_sharing = one_in(2);
      if (!run.forces_sharing) run.merge_steps = 2 + rng_.below(7);
    }
    run.must_split = one_in(4);
    setup_.program.sets_seed = setup_.cluster.seed % 5 < 3;
    if (!one_in(4)) run.compression = Compression::Float32;
    const bool is_sparse = !run.compression && one_in(2) && !run.forces_sharing && !one_in(3);
    if (is_sparse) run.compression = Compression::Sparse;
    run.merges = is_sparse || run.merge_steps.has_value();
    if (one_in(2)) run.checkpoints.every_samples = 1 + rng_.below(setup_.program.steps);
    if (!one_in(5)) return;
    // Most real scripts make exactly one exchange in each step.
    setup_.program.exchanges = 1;
    setup_.program.skips_every = 0;
    setup_.program.skips_alone = false;
  }

  // The run may fail unless a worker that can compute a whole batch is there all the time.
  void draw_faults() {
    using enum Fault::Kind;
    TestScenario& cluster = setup_.cluster;
    std::set<std::uint32_t> troubled;
    for (std::uint64_t n = 1 + rng_.below(one_in(2) ? 3 : 10); n > 0; --n) {
      const auto worker = static_cast<std::uint32_t>(rng_.below(cluster.speeds.size()));
      constexpr Fault::Kind kKinds[] = {Kill, Kill, Kill, Pause, BreakLink, Stop};
      Fault fault{.kind = kKinds[rng_.below(std::size(kKinds))],
                  .node = worker_node({worker}),
                  .at = up_to(one_in(2) ? length_ : length_ / 3),
                  .length = from_seconds(scale(0.01, 40)),
                  .peer = kCoordinator};
      // Faults often come together.
      if (!cluster.faults.empty() && one_in(3))
        fault.at = cluster.faults.back().at + up_to(milliseconds(50));
      if (fault.kind != BreakLink && one_in(4)) fault.node = kCoordinator;
      if (fault.node == kCoordinator || !one_in(3))
        fault.restart_after = milliseconds(10) + up_to(one_in(2) ? seconds(3) : milliseconds(100));
      if (fault.node != kCoordinator && fault.kind != BreakLink) troubled.insert(worker);
      if (fault.node != kCoordinator && fault.kind == Pause && one_in(2)) {
        cluster.cuts.push_back(
            {fault.node, kCoordinator, one_in(2), fault.at, fault.at + fault.length});
      } else {
        cluster.faults.push_back(fault);
      }
    }
    if (one_in(8)) {
      const Time from = up_to(length_);
      partition(cluster, {0}, from, from + up_to(seconds(30)));
    }
    if (one_in(8)) {
      const auto worker = static_cast<std::uint32_t>(rng_.below(cluster.speeds.size()));
      setup_.program.fails = {worker, rng_.below(setup_.program.steps)};
      troubled.insert(worker);
    }
    cluster.may_fail = true;
    for (std::uint32_t w = 0; w < setup_.run.workers; ++w) {
      const bool is_able =
          setup_.capacities.empty() || setup_.capacities[w] >= setup_.program.global_batch;
      if (is_able && !troubled.contains(w) && !skips_last_step(w)) cluster.may_fail = false;
    }
    // The other hosts may go on without the first one, and lose all their workers.
    const bool troubles_others = !troubled.empty() && *troubled.rbegin() >= setup_.run.workers;
    if (!cluster.host_cuts.empty() && (troubles_others || !setup_.capacities.empty()))
      cluster.may_fail = true;
  }

  // Such a worker ends without the last model, so it cannot stand in for the others.
  bool skips_last_step(std::uint32_t worker) const {
    const Program& program = setup_.program;
    const auto workers = static_cast<std::uint32_t>(setup_.cluster.speeds.size());
    return program.skips_alone && program.skips(program.steps - 1, worker, workers);
  }

  // The guard needs a second opinion, so these runs lose no worker in another way.
  void draw_gradients() {
    Program& program = setup_.program;
    const TestScenario& cluster = setup_.cluster;
    const bool is_calm = cluster.faults.empty() && cluster.cuts.empty() &&
                         cluster.host_cuts.empty() && !program.fails;
    const bool ends_early =
        program.breaks_after > 0 || (program.epoch_steps == 0 && !program.names_last_step);
    if (!is_calm || ends_early || program.skips_every > 0 || !setup_.capacities.empty()) return;
    if (one_in(3)) {
      program.spike_every = 1 + rng_.below(program.steps * program.global_batch);
      program.spike = static_cast<float>(scale(10, 1e6));
    } else if (setup_.run.workers > 1) {
      program.garbage = {.worker = static_cast<std::uint32_t>(rng_.below(cluster.speeds.size())),
                         .from = 2 + rng_.below(1 + program.steps / 2),
                         .steps = one_in(2) ? 1 : program.steps,
                         .value = one_in(3) ? std::nanf("") : 1e9F,
                         .is_after_exchange = one_in(2)};
    }
  }

  // Healthy pauses reach nearly the limits of core::HangDetector.
  void draw_pauses() {
    Program& program = setup_.program;
    const Duration timeout = setup_.run.timeouts.hang = seconds(3);
    if (one_in(8)) {
      program.is_slow_load_busy = one_in(2);
      program.slow_load = up_to(program.is_slow_load_busy ? 9 * timeout : 9 * timeout / 10);
    }
    if (!one_in(6) || program.garbage) return;
    const auto worker = static_cast<std::uint32_t>(rng_.below(setup_.cluster.speeds.size()));
    if (program.spike_every > 0) return;  // Nobody could confirm a spike while the other one hangs.
    program.hang = {worker, rng_.below(program.steps), one_in(4), !one_in(4)};
  }

  void draw_stalls(Setup& setup) {
    for (Speed& speed : setup.cluster.speeds) {
      // Stalls triple a step on average at most. It must stay below the limits for a hang.
      if (!speed.slow.empty() || StepClock(speed, rng_).next({}) > seconds(4)) continue;
      const double every = to_seconds(length_) * scale(0.05, 1);
      speed.stalls = {from_seconds(every), from_seconds(std::min(every * scale(0.2, 2), 20.0))};
    }
  }

  // Some runs start no process again. Such a run ends when it loses its coordinator.
  void draw_agents() {
    TestScenario& cluster = setup_.cluster;
    for (HostSpec& host : cluster.hosts) host.is_reachable = !one_in(3);
    cluster.agent.minority_timeout = seconds(120);
    const auto is_for_good = [](const Fault& fault) {
      return fault.kind == Fault::Kind::Kill && !fault.restart_after;
    };
    const auto hits_leader = [](const Fault& fault) { return fault.node == kCoordinator; };
    if (std::ranges::any_of(cluster.faults, is_for_good) && !setup_.program.hang &&
        std::ranges::none_of(cluster.faults, hits_leader)) {
      cluster.agent.restarts = 0;
    }
  }

  Rng rng_;
  Setup setup_;
  Duration length_{};  // Rough training time of one worker.
};

Setup with_variants(Setup setup, std::uint64_t seed) {
  setup.program.may_count =
      !setup.program.can_add_dry_runs && Rng(seed).stream("counter").chance(1, 2);
  Rng rng = Rng(seed).stream("transport");
  if (rng.below(5) < 3) {  // A collective would not round.
    setup.program.computes_in_bfloat16 = Rng(seed).stream("autocast").chance(1, 2);
    return setup;
  }
  setup.run.transport = core::Transport::Collective;
  setup.collective_faults = {rng.below(2), 50};
  constexpr double kFormingSeconds[] = {0, 0.05, 0.05, 0.5, 4, 40};  // The last one is too long.
  setup.group_forming = from_seconds(kFormingSeconds[rng.below(std::size(kFormingSeconds))]);
  return setup;
}

}  // namespace

Setup draw_setup(std::uint64_t seed) {
  Setup setup = with_variants(SetupDrawer(seed).draw(), seed);
  // Workers that have been idle miss a second training, so corrupt gradients could leave no healthy
  // one.
  const bool trains_twice = seed % 2 == 0 && !setup.program.garbage;
  if (seed % 3 == 0 && setup.program.epoch_steps > 0) setup.second_phase = {1, trains_twice};
  return setup;
}

Setup draw_hosts(std::uint64_t seed) {
  return with_variants(SetupDrawer(seed).draw_with_hosts(), seed);
}

Setup draw_reboots(std::uint64_t seed) {
  return with_variants(SetupDrawer(seed).draw_with_reboots(), seed);
}

Setup draw_rough(std::uint64_t seed) { return with_variants(SetupDrawer(seed).draw_rough(), seed); }

std::string describe(const Setup& setup) {
  const Program& program = setup.program;
  return cat(setup.cluster.speeds.size(), " workers (", setup.run.workers, " local), ",
             program.steps, " steps of ", program.global_batch, ", min part ", program.min_part,
             ", epochs of ", program.epoch_steps, program.names_last_step ? ", a last step" : "",
             program.breaks_after > 0 ? cat(", breaks after ", program.breaks_after) : "",
             program.skips_every == 0 ? ""
             : program.skips_alone    ? ", one skips"
                                      : ", all skip",
             program.may_count ? ", may count" : "", setup.run.merges ? ", merges" : "",
             setup.run.merge_steps ? cat(" after ", *setup.run.merge_steps, " steps") : "",
             setup.run.forces_sharing ? ", must share" : "",
             setup.run.must_split ? ", must split" : "",
             setup.run.transport == core::Transport::Collective ? ", collective" : "",
             setup.capacities.empty() ? "" : ", capacities", ", ",
             setup.cluster.faults.size() + setup.cluster.cuts.size(), " faults",
             describe_hosts(setup.cluster), program.hang ? ", a script hangs" : "",
             setup.cluster.agent.trusts_all ? "" : ", trusts the owner",
             program.fails ? ", a script fails" : "",
             program.garbage ? cat(", corrupt gradients on worker ", program.garbage->worker,
                                   program.garbage->is_after_exchange ? " after the exchange" : "")
                             : "",
             !setup.second_phase                   ? ""
             : setup.second_phase->is_new_training ? ", trains twice"
                                                   : ", unfreezes",
             program.spike_every > 0 ? ", spikes" : "", setup.cluster.may_fail ? ", may fail" : "");
}

}  // namespace paceline::sim::lockstep
