#include "tests/sim/draw.h"

#include <algorithm>
#include <limits>
#include <set>

#include "paceline/base/text.h"
#include "paceline/coding/registry.h"
#include "tests/sim/scenario.h"

// This file draws scenarios from a seed. The roles must survive most of the drawn faults. The
// other faults, such as a server that dies, may end the run. The run must then give a reason.
namespace paceline::sim {
namespace {

using std::chrono::milliseconds;
using std::chrono::seconds;

class Drawer {
 public:
  explicit Drawer(std::uint64_t seed) : seed_(seed), rng_(Rng(seed).stream("scenario")) {}

  TestScenario draw() {
    scenario_.seed = seed_;
    draw_sizes();
    draw_policy();
    draw_optimizer();
    draw_layers();
    draw_speeds();
    draw_network();
    draw_faults();
    draw_checkpoints();
    draw_lost_servers();
    draw_takeovers();
    draw_evaluator_cut();
    draw_compression();
    return std::move(scenario_);
  }

 private:
  Duration between(Duration low, Duration high) {
    return Duration{rng_.between(low.count(), high.count())};
  }
  bool one_in(std::uint64_t n) { return rng_.chance(1, n); }
  WorkerId a_worker() { return {static_cast<std::uint32_t>(rng_.below(scenario_.run.workers))}; }
  NodeId a_server() {
    return server_node(static_cast<std::uint32_t>(rng_.below(scenario_.run.servers)));
  }

  void draw_sizes() {
    parameter_server::CoordinatorOptions& run = scenario_.run;
    run.workers = static_cast<std::uint32_t>(1 + rng_.below(one_in(8) ? 8 : 6));
    run.servers = static_cast<std::uint32_t>(1 + rng_.below(4));
    run.seed = rng_.next();
    run.batch_size = 1 + rng_.below(8);
    run.samples = 1 + rng_.below(one_in(4) ? 10 * run.batch_size : 120 * run.batch_size);
    scenario_.parameter_count = run.servers + rng_.below(30);
    scenario_.dataset_size = one_in(3) ? 1 + rng_.below(40) : 50 + rng_.below(1000);
    run.evaluation.enabled = one_in(2);
    if (run.evaluation.enabled && one_in(2))
      run.evaluation.every_samples = 1 + rng_.below(run.samples);
    if (run.evaluation.enabled && one_in(3)) {
      run.evaluation.target_accuracy = rng_.unit();
      run.evaluation.stop_at_target = one_in(2);
    }
    scenario_.start_within = one_in(2) ? seconds(0) : between(milliseconds(1), seconds(5));
    scenario_.evaluation = between(milliseconds(1), seconds(2));
    scenario_.retry = between(milliseconds(200), seconds(2));
  }

  void draw_policy() {
    parameter_server::CoordinatorOptions& run = scenario_.run;
    const std::uint64_t low = rng_.below(5);
    const std::uint64_t high = low + rng_.below(8);
    const std::uint64_t few = rng_.below(run.workers + 1);
    const std::string policies[] = {
        "bsp",
        "asp",
        cat("ssp:", low),
        cat("dssp:", low, "-", high),
        cat("dssp_literal:", low, "-", high),
        cat("elastic_bsp:", 1 + rng_.below(20)),
        cat("elastic_bsp:", 1 + rng_.below(20), ",predictor=last,points=paper"),
        high == 0 ? "ringmaster" : cat("ringmaster:", high),
        cat("k_sync:", 1 + few),
        cat("backup:", few)};
    scenario_.policy = policies[rng_.below(std::size(policies))];
    if (one_in(6)) draw_code();
  }

  // Draws a code that fits the number of workers.
  void draw_code() {
    parameter_server::CoordinatorOptions& run = scenario_.run;
    const std::uint64_t s = rng_.below(run.workers);
    const std::uint64_t d = s + 1 + rng_.below(run.workers - s);
    std::string speeds = "1";
    for (std::uint32_t w = 1; w < run.workers; ++w) speeds += cat("/", 1 + w % 3);
    std::vector<std::string> codes = {"uncoded", "uncoded:d=3"};
    for (const std::string& spec :
         {cat("frc:s=", s), cat("grouped:s=", s, ",d=", d), cat("crc:s=", s),
          cat("cyclic_mds:s=", s), cat("ye_abbe:s=", s, ",d=", d),
          cat("heterogeneous:s=", s, ",d=", d, ",speeds=", speeds),
          cat("approximate:s=", s, ",d=", d)}) {
      if (coding::make_code(spec, run.workers, run.seed)) codes.push_back(spec);
    }
    scenario_.policy = "bsp";
    run.code = codes[rng_.below(codes.size())];
    scenario_.may_fail = true;  // Too many workers may be lost for the code.
  }

  void draw_optimizer() {
    parameter_server::CoordinatorOptions& run = scenario_.run;
    run.lr = 0.01 + rng_.unit() * 0.2;
    if (one_in(3)) run.optimizer.momentum = 0.9;
    if (run.optimizer.momentum > 0 && one_in(2)) run.optimizer.nesterov = true;
    if (run.optimizer.momentum > 0) {
      run.momentum_scale =
          rng_.below(4) == 0 ? optim::MomentumScale::None : optim::MomentumScale::Backdated;
    }
    if (one_in(4)) run.optimizer.weight_decay = 0.01;
    if (one_in(5)) run.optimizer = {.name = one_in(2) ? "adam" : "adamw"};
    if (one_in(3)) run.lr_scale = optim::LrScale::PerUpdate;
    if (one_in(3)) run.schedule.name = optim::ScheduleName::Cosine;
    if (one_in(4)) run.schedule.warmup = 0.1;
  }

  // Sometimes wraps the drawn code in low-rank sketches.
  void draw_layers() {
    parameter_server::CoordinatorOptions& run = scenario_.run;
    if (run.code.empty() || run.code.starts_with("approximate") || rng_.chance(1, 2)) return;
    constexpr const char* kOptions[] = {"rank=auto", "rank=1", "rank=2"};
    run.code = cat("lowrank(", run.code, "),", kOptions[rng_.below(std::size(kOptions))]);
    scenario_.parameter_count = 0;
    const std::uint64_t layers = run.servers + rng_.below(3);
    for (std::uint64_t i = 0; i < layers; ++i) {
      const bool is_vector = rng_.chance(1, 4);
      scenario_.tensors.push_back({1 + rng_.below(40), is_vector ? 1 : 1 + rng_.below(40)});
      scenario_.parameter_count += scenario_.tensors.back().size();
    }
    // Use only SGD here. Adam amplifies tiny errors: a gradient of 1e-9 instead of 0 moves a weight
    // as far as any other gradient.
    if (run.optimizer.name != "sgd") run.optimizer = {};
    run.momentum_scale = optim::MomentumScale::None;
  }

  void draw_checkpoints() {
    Rng rng = Rng(seed_).stream("checkpoints");
    if (rng.chance(1, 2)) {
      scenario_.run.checkpoints.every_samples = 1 + rng.below(scenario_.run.samples);
    }
  }

  void draw_lost_servers() {
    Rng rng = Rng(seed_).stream("lost servers");
    if (rng.chance(2, 3)) return;
    for (std::uint64_t n = rng.below(4); n > 0; --n) {
      const auto server = static_cast<std::uint32_t>(rng.below(scenario_.run.servers));
      const Duration max_duration = rng.chance(1, 2) ? seconds(3) : seconds(40);
      scenario_.faults.push_back(
          {.node = server_node(server), .at = Duration{rng.between(0, max_duration.count())}});
    }
  }

  void draw_takeovers() {
    Rng rng = Rng(seed_).stream("takeovers");
    if (rng.chance(2, 3)) return;
    for (std::uint64_t n = 1 + rng.below(3); n > 0; --n) {
      const Duration max_duration = rng.chance(1, 2) ? seconds(3) : seconds(40);
      scenario_.faults.push_back(
          {.node = kCoordinator,
           .at = Duration{rng.between(0, max_duration.count())},
           .restart_after = Duration{rng.between(0, Duration(seconds(3)).count())}});
    }
  }

  void draw_compression() {
    Rng rng = Rng(seed_).stream("compression");
    if (rng.chance(2, 3)) return;
    scenario_.run.compression = rng.chance(1, 4) ? Compression::Int8 : Compression::Int4;
    if (rng.chance(1, 2)) return;
    scenario_.run.compression = Compression::LowRank;
    scenario_.run.compression_rank = static_cast<std::uint32_t>(rng.below(3));
    if (!scenario_.tensors.empty() || rng.chance(1, 2)) return;  // Small tensors use Int4.
    scenario_.tensors = {{40 * std::uint64_t{scenario_.run.servers}, 32}, {5, 1}};
    scenario_.parameter_count = scenario_.tensors[0].size() + 5;
  }

  void draw_speeds() {
    const Duration base = between(milliseconds(1), milliseconds(200));
    for (std::uint32_t w = 0; w < scenario_.run.workers; ++w) {
      Speed speed{.step = base};
      if (one_in(3)) speed.step = base * static_cast<std::int64_t>(1 + rng_.below(6));
      if (one_in(2)) speed.jitter = 0.01 * static_cast<double>(rng_.below(90));
      if (one_in(4)) {
        speed.straggler.probability = 1 / static_cast<double>(2 + rng_.below(20));
        speed.straggler.factor = static_cast<double>(2 + rng_.below(15));
      }
      if (one_in(4)) speed.step = Exponential{.mean = 2 * base, .min = base};
      scenario_.speeds.push_back(speed);
    }
    if (one_in(4)) scenario_.step_floor = between(milliseconds(1), milliseconds(300));
  }

  void draw_network() {
    NetworkOptions& network = scenario_.network;
    network.latency = between(Duration{1000}, one_in(4) ? milliseconds(80) : milliseconds(2));
    if (one_in(2)) network.jitter = between(Duration{0}, 4 * network.latency);
    if (one_in(6)) network.bytes_per_second = 2000 + rng_.below(2'000'000);
    scenario_.calm_from = between(seconds(2), seconds(60));
    const auto some = [&] { return Ratio{1 + rng_.below(10), 100}; };
    if (one_in(3)) network.loss = some();
    if (one_in(3)) network.duplication = some();
    if (one_in(3)) network.reordering = some();
    network.reordering_delay = between(milliseconds(1), one_in(3) ? seconds(5) : milliseconds(200));
    if (one_in(3)) draw_cuts();
  }

  // A cut to a server ends before the server counts as silent. Other cuts may last until links
  // break.
  void draw_cuts() {
    for (std::uint64_t n = 1 + rng_.below(4); n > 0; --n) {
      Cut cut{.both_ways = one_in(2), .begin = between(seconds(0), seconds(40))};
      Duration max_duration = seconds(40);
      switch (rng_.below(3)) {
        case 0:
          cut.from = worker_node(a_worker());
          cut.to = kCoordinator;
          break;
        case 1:
          cut.from = worker_node(a_worker());
          cut.to = a_server();
          break;
        default:
          cut.from = a_server();
          cut.to = kCoordinator;
          max_duration = seconds(10);
      }
      if (one_in(2)) std::swap(cut.from, cut.to);
      cut.end = cut.begin + between(milliseconds(1), max_duration);
      scenario_.cuts.push_back(cut);
    }
  }

  // A run can miss its evaluator for a while.
  void draw_evaluator_cut() {
    Rng rng = Rng(seed_).stream("other cuts");
    if (!scenario_.run.evaluation.enabled || !rng.chance(1, 6)) return;
    const Duration begin{rng.between(0, Duration(seconds(40)).count())};
    const Duration length{rng.between(1, Duration(seconds(40)).count())};
    scenario_.cuts.push_back({kEvaluator, kCoordinator, rng.chance(1, 2), begin, begin + length});
  }

  void when(Fault& fault) {
    if (fault.node.role == Role::Worker && one_in(2)) {
      fault.step = rng_.below(40);
    } else {
      fault.at = between(seconds(0), one_in(2) ? seconds(3) : seconds(40));
    }
  }

  void draw_faults() {
    scenario_.reports_deaths = !one_in(4);
    if (one_in(3)) return judge();
    for (std::uint64_t n = 1 + rng_.below(5); n > 0; --n) {
      Fault fault{.kind = Fault::Kind::Kill};
      switch (rng_.below(9)) {
        case 0:
        case 1:
        case 2:
          fault.node = worker_node(a_worker());
          if (!one_in(3)) fault.restart_after = between(milliseconds(10), seconds(4));
          break;
        case 3:
          fault = {.kind = Fault::Kind::Pause,
                   .node = worker_node(a_worker()),
                   .length = between(milliseconds(10), seconds(60))};
          break;
        case 4: {
          const bool of_server = one_in(2);
          fault = {.kind = Fault::Kind::Pause,
                   .node = of_server ? a_server() : kCoordinator,
                   .length = between(milliseconds(10), seconds(of_server ? 9 : 22))};
          break;
        }
        case 5:
        case 6:
          draw_break(fault);
          break;
        case 7:
          fault.kind = Fault::Kind::Twin;
          fault.node = worker_node(a_worker());
          break;
        default:
          fault.node = scenario_.run.evaluation.enabled ? kEvaluator : worker_node(a_worker());
      }
      when(fault);
      scenario_.faults.push_back(fault);
    }
    if (one_in(25)) {
      scenario_.faults.push_back(
          {.kind = Fault::Kind::Kill, .node = a_server(), .at = between(seconds(0), seconds(20))});
      scenario_.may_fail = true;
    }
    judge();
  }

  void draw_break(Fault& fault) {
    fault.kind = Fault::Kind::BreakLink;
    switch (rng_.below(4)) {
      case 0:
        fault.node = worker_node(a_worker()), fault.peer = kCoordinator;
        break;
      case 1:
        fault.node = a_server(), fault.peer = kCoordinator;
        break;
      case 2:
        fault.node = kEvaluator, fault.peer = kCoordinator;
        break;
      default:
        fault.node = worker_node(a_worker()), fault.peer = a_server();
    }
  }

  // Decides whether the run may fail. It may fail if all workers, or a server, can be gone for
  // longer than the run waits for them.
  void judge() {
    std::set<NodeId> troubled;
    std::uint64_t servers_troubled = 0;
    for (const Fault& fault : scenario_.faults) {
      if (fault.kind != Fault::Kind::BreakLink && fault.node.role == Role::Worker) {
        troubled.insert(fault.node);
      }
      const bool of_server = fault.node.role == Role::Server || fault.node == kCoordinator;
      if (of_server && (fault.kind == Fault::Kind::Pause || fault.peer == kCoordinator)) {
        ++servers_troubled;
      }
    }
    for (const Cut& cut : scenario_.cuts) {
      bool of_server = true;
      for (const NodeId node : {cut.from, cut.to}) {
        if (node.role != Role::Worker) continue;
        troubled.insert(node);
        of_server = false;
      }
      if (of_server) ++servers_troubled;
    }
    if (troubled.size() >= scenario_.run.workers || servers_troubled > 1) {
      scenario_.may_fail = true;
    }
  }

  std::uint64_t seed_;
  Rng rng_;
  TestScenario scenario_;
};

// The guard needs a second opinion, so the other workers stay in the run. Under a code, the run
// finds only corrupt payloads.
void draw_bad_worker(TestScenario& scenario) {
  Rng rng = Rng(scenario.seed).stream("bad worker");
  const auto hits_a_worker = [](const Fault& fault) { return fault.node.role == Role::Worker; };
  if (scenario.run.workers < 2 || !scenario.cuts.empty() ||
      std::ranges::any_of(scenario.faults, hits_a_worker) || rng.chance(1, 2)) {
    return;
  }
  scenario.bad_worker = {.worker = {static_cast<std::uint32_t>(rng.below(scenario.run.workers))},
                         .from = rng.below(20),
                         .steps = rng.chance(1, 3) ? Step{1} : Step{1'000'000}};
  const bool is_nan = !rng.chance(2, 3);
  scenario.bad_worker->hits_payloads = !scenario.run.code.empty() || rng.chance(1, 4);
  if (!is_nan) return;
  scenario.bad_worker->factor = std::numeric_limits<float>::quiet_NaN();
  // Too many pushes in a row may have no gradient.
  if (!scenario.bad_worker->hits_payloads) scenario.may_fail = true;
}

}  // namespace

TestScenario draw_sound_workers(std::uint64_t seed) {
  TestScenario scenario = Drawer(seed).draw();
  if (Rng(seed).stream("clipping").chance(1, 4)) scenario.max_norm = 1;
  return scenario;
}

TestScenario draw_scenario(std::uint64_t seed) {
  TestScenario scenario = draw_sound_workers(seed);
  draw_bad_worker(scenario);
  return scenario;
}

std::string describe(const TestScenario& scenario) {
  const parameter_server::CoordinatorOptions& run = scenario.run;
  const std::string script =
      !scenario.script
          ? ""
          : cat("scripts that read ", scenario.script->reads_ahead, " ahead and end at ",
                scenario.script->end(scenario.dataset_size), ", ");
  return cat(script, scenario.policy, run.code.empty() ? "" : cat(" under ", run.code), ", ",
             run.workers, " workers, ", run.servers, " servers, ", run.samples, " samples by ",
             run.batch_size, ", loss ", scenario.network.loss.of, " %, duplication ",
             scenario.network.duplication.of, " %, reordering ", scenario.network.reordering.of,
             " %, ", scenario.cuts.size(), " cuts, ", scenario.faults.size(), " faults",
             describe_hosts(scenario),
             scenario.tables.empty() ? "" : cat(", ", scenario.tables.size(), " tables"),
             scenario.bad_worker ? ", a bad worker" : "", scenario.max_norm > 0 ? ", clipping" : "",
             scenario.may_fail ? ", may fail" : "");
}

}  // namespace paceline::sim
