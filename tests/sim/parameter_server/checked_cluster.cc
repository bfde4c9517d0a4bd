#include <algorithm>
#include <cmath>
#include <functional>
#include <set>

#include "paceline/base/text.h"
#include "paceline/cluster/workers.h"
#include "paceline/sim/parameter_server/cluster.h"
#include "tests/sim/checked_hosts.h"
#include "tests/sim/checked_run.h"
#include "tests/sim/parameter_server/audit.h"
#include "tests/sim/parameter_server/clipping_trainer.h"
#include "tests/sim/parameter_server/lookahead_checker.h"
#include "tests/sim/parameter_server/main_loop_checker.h"
#include "tests/sim/parameter_server/restore_checker.h"
#include "tests/sim/parameter_server/sources.h"

namespace paceline::sim {
namespace {

constexpr std::uint64_t kMaxEvents = 20'000'000;
constexpr Duration kSpared = std::chrono::milliseconds(20);

// A Cluster that shows each event to an Audit. Its agents may start the workers, and those may be
// scripts.
class CheckedCluster final : CheckedHosts<Cluster> {
 public:
  // The workers use `scaled`, which wraps `source`. All arguments outlive the cluster.
  CheckedCluster(TestScenario& scenario, const SimOptions& options, core::GradientSource& source,
                 ScaledSource& scaled, SimResult& result)
      : CheckedHosts(scenario, scenario, options, scaled, /*is_checked=*/true, result),
        test_(scenario),
        scaled_(scaled),
        audit_(scenario, source, world_, processes_, topology_, host_checker_) {
    host_checker_.on_generation = std::bind_front(&Audit::see_generation, &audit_);
    expect_policy();
  }

  void run_checked() {
    hosts_.begin();
    host_faults_.plan();
    plan_departures({ExitCode::Interrupted, "Ctrl+C"});
    plan_faults();
    if (run_events()) {
      if (!ended_) fail(kNoEnd);
      test_.may_fail = test_.may_fail || host_checker_.may_end_early() || has_lost_count_ ||
                       is_main_lost_too_late();
      if (result_.failure.empty() && !is_stranded_) fail(audit_.check_end(coordinator(), result_));
    }
    sum_up_run();
    result_.regroupings = audit_.regroupings();
    result_.merged_updates = audit_.merged_updates();
    result_.table_paths = audit_.tables().paths();
    result_.hash = audit_.final_hash();
  }

 private:
  // The checker does not know a policy that the caller has brought.
  void expect_policy() {
    if (!options_.policy) audit_.expect_policy(make_policy()->spec());
  }

  void after_event() override {
    if (!result_.failure.empty()) return;
    if (result_.events > kMaxEvents) fail("invariant 5: it runs, and does not end");
    fail(audit_.check_progress(coordinator(), coordinator_pid_, ended_));
    if (test_.longest_step) check_pace(coordinator().stats());
    if (!ended_ && has_lost_a_partition()) test_.may_fail = true;
    if (ended_ && is_alive(coordinator_pid_) && has_lost_a_partition()) is_stranded_ = true;
  }

  bool has_lost_a_partition() const {
    if (test_.partition_sizes.empty() || world_.now() <= test_.hosts_calm_from()) return false;
    std::set<std::uint32_t> held;
    for (Site site = 0; site < test_.sites(); ++site) {
      const std::vector<std::uint32_t>& partitions = test_.hosts[site].partitions;
      if (hosts_.runs(site)) held.insert(partitions.begin(), partitions.end());
    }
    return held.size() < test_.partition_sizes.size();
  }

  // A trainer refuses a partition that it lacks, so an error counts as well.
  void check_holdings(Pid pid, const std::vector<std::uint64_t>& samples,
                      const std::string& error) {
    if (test_.partition_sizes.empty()) return;
    if (!error.empty()) fail(cat("invariant 19: ", error));
    const std::vector<std::uint32_t>& held = test_.hosts[topology_.site_of(pid)].partitions;
    for (const std::uint64_t sample : samples) {
      std::uint32_t partition = 0;
      for (std::uint64_t rest = sample; rest >= test_.partition_sizes.at(partition); ++partition)
        rest -= test_.partition_sizes[partition];
      if (std::ranges::count(held, partition) == 0)
        fail(cat("invariant 19: ", to_string(node_of(pid)), " does not hold sample ", sample));
    }
  }

  void check_pace(const core::RunStats& stats) {
    if (stats.version > version_) {
      version_ = stats.version;
      stepped_ = world_.now();
    }
    // The phase outlasts a script's last step, until the hosts have agreed on the run's end.
    const auto& script = test_.script;
    const bool is_trained =
        script && stats.samples.applied * script->positions >= script->end(test_.dataset_size);
    const bool trains = version_ > 0 && stats.phase <= core::Phase::Training && !is_trained;
    if (trains && world_.now() - stepped_ > *test_.longest_step)
      fail(cat("invariant 17: the run makes no step since ", fixed(to_seconds(stepped_), 3), " s"));
  }

  bool is_over() override {
    return ended_ && std::ranges::none_of(processes_, &TestProcess::is_alive) &&
           !hosts_.is_running();
  }

  // ---- processes

  bool has_timetable() const override { return test_.hosts.empty() && !test_.script; }

  Process& new_process() override {
    processes_.emplace_back().progressed = world_.now();
    return processes_.back();
  }

  Pid start_child(Site site, const cluster::Spawn& spawn) override {
    const bool had_coordinator = coordinator_ != nullptr;
    const bool has_new_servers = spawn.generation != test_.run.history.generation;
    const Pid pid = spawn.node.role == Role::Worker ? spawn_worker(site, spawn)
                                                    : Cluster::start_child(site, spawn);
    TestProcess& process = processes_[pid];
    process.generation = spawn.generation;
    process.is_main = spawn.is_main;
    if (spawn.is_main && main_pid_.value_or(pid) != pid) main_loop_.see_new_main();
    if (spawn.is_main) main_pid_ = pid;
    process.progressed = std::max(process.progressed, process.paused_until);
    if (had_coordinator && pid == coordinator_pid_) {
      expect_policy();
      restores_.see_coordinator(site, has_new_servers);
      const auto& model = test_.run.history.resume;
      fail(audit_.see_coordinator(has_new_servers,
                                  {model, model ? hosts_.disk(site).checkpoint : nullptr}));
    }
    return pid;
  }

  Pid spawn_worker(Site site, const cluster::Spawn& spawn) {
    const Pid pid = start(new_process(), spawn.node, site);
    if (main_loop_.keeps_count()) count_iterations(pid, spawn);
    start_worker(pid, /*caches_model=*/true);
    if (spawn.node.index < test_.start_at.size() && !test_.hosts.empty())
      pause(pid, test_.start_at[spawn.node.index]);
    boot(pid);
    return pid;
  }

  void on_end(Pid pid, const ProcessEnd& end) override {
    CheckedHosts::on_end(pid, end);
    audit_.see_end(pid);
    restores_.see_end(pid);
  }

  void on_agent_exit(Site site) override {
    CheckedHosts::on_agent_exit(site);
    if (hosts_.agent_at(site).outage()) check_saved_optimizer(site);
  }

  // A worker must fetch the state from the servers. One that has saved its weights can do that.
  void check_saved_optimizer(Site site) {
    const cluster::ClusterMap& map = hosts_.map(site);
    const Disk& disk = hosts_.disk(site);
    if (!disk.cached || map.ended || !test_.faults.empty()) return;
    std::vector<Version> versions;
    for (Pid pid = 0; pid < processes_.size(); ++pid) {
      const auto* server =
          std::get_if<std::unique_ptr<parameter_server::Server>>(&processes_[pid].role);
      if (server != nullptr && is_alive(pid) && topology_.site_of(pid) == site)
        versions.push_back((*server)->version());
    }
    if (versions.empty() || std::ranges::count(versions, versions[0]) != std::ssize(map.shards))
      return;
    if (versions[0] > (disk.checkpoint ? disk.checkpoint->version : 0)) {
      fail(cat("invariant 10: ", key_of(site), " gives up without the optimizer state of update ",
               versions[0]));
    }
  }

  // ---- faults

  void plan_faults() {
    for (const Fault& fault : test_.faults) {
      if (!fault.step) {
        world_.plan(fault.at, [this, &fault] { inject(fault); });
      } else if (fault.node.role == Role::Worker) {
        waiting_faults_.push_back(&fault);
      }
    }
  }

  void inject(const Fault& fault) {
    if (ended_) return;
    if (fault.kind == Fault::Kind::BreakLink) return network_.break_link(fault.node, fault.peer);
    if (fault.kind == Fault::Kind::Twin) return start_scheduled(fault.node, 0);
    if (fault.kind == Fault::Kind::Stop && fault.node == kCoordinator)
      return hosts_.signal(0, ExitCode::Interrupted, "Ctrl+C");
    const std::vector<Pid> victims = topology_.processes_at(fault.node);
    if (fault.kind == Fault::Kind::Kill && is_spared(fault.node))
      return world_.plan(world_.now() + kSpared, [this, &fault] { inject(fault); });
    for (const Pid pid : victims) {
      TestProcess& process = processes_[pid];
      if (fault.kind == Fault::Kind::Hang) {
        if (std::exchange(process.hang, &fault) == nullptr) process.hung_since = world_.now();
      } else if (fault.kind != Fault::Kind::Pause || answers(pid)) {
        hit(pid, fault, {ExitCode::Interrupted, "Ctrl+C"});
      }
    }
  }

  bool is_spared(NodeId node) const {
    return std::ranges::any_of(topology_.processes_at(node),
                               [this](Pid pid) { return is_too_early_to_kill(pid); });
  }

  bool has_faults() const override { return !test_.faults.empty() || Cluster::has_faults(); }

  Duration draw_compute_time(Pid pid) override {
    const Step step = batches_begun(node_of(pid).index);
    const Duration took =
        std::chrono::round<Duration>(Cluster::draw_compute_time(pid) * share_of_time(pid)) +
        resize_time(pid);
    std::erase_if(waiting_faults_, [&](const Fault* fault) {
      if (fault->node != node_of(pid) || fault->step != step) return false;
      world_.plan(world_.now() + took / 2, [this, fault] { inject(*fault); });
      return true;
    });
    return took;
  }

  // A script's pass over a part is shorter than that over a whole batch.
  double share_of_time(Pid pid) const {
    if (!test_.script || test_.script->positions == 1) return 1;
    const double fixed = test_.script->fixed_share;
    return fixed + (1 - fixed) * static_cast<double>(processes_[pid].thread.job->count) /
                       static_cast<double>(test_.script->positions);
  }

  // A script may tune or compile its kernels in the first pass of a size.
  Duration resize_time(Pid pid) {
    if (!test_.script) return {};
    const std::uint64_t size = processes_[pid].thread.job->count;
    const bool is_new = result_.part_sizes[{node_of(pid).index}].insert(size).second;
    return is_new ? test_.script->resize : Duration{};
  }

  void finish_compute(Pid pid, std::uint32_t serial) override {
    if (processes_[pid].hang == nullptr) Cluster::finish_compute(pid, serial);
  }

  // ---- inputs and outputs

  void perform(Pid pid, const core::Input& input) override {
    const auto* received = std::get_if<core::Received>(&input);
    if (received != nullptr && std::holds_alternative<protocol::Interrupt>(received->message)) {
      ++result_.events;
      const Fault* const hang = processes_[pid].hang;
      return hang != nullptr ? hit(pid, *hang) : fail("a healthy worker is interrupted");
    }
    CheckedHosts::perform(pid, input);
    // The input may have brought the lease that a script waits for.
    if (is_alive(pid) && processes_[pid].is_blocked && !script_blocks(pid)) unblock(pid);
  }

  void step_role(Pid pid, const core::Input& input) override {
    TestProcess& process = processes_[pid];
    if (const auto* main = std::get_if<core::MainChanged>(&input)) {
      process.is_main = main->is_main;
      main_loop_.see_new_main();
      if (process.is_main && process.script != nullptr) {
        process.script->has_ended() ? hosts_.say(pid, cluster::ScriptEnded{})
                                    : hosts_.say(pid, cluster::ActsAsMain{});
      }
    }
    audit_.see_input(pid, input);
    restores_.see_input(pid, input);
    if (options_.keep_log) log_input(pid, input);
    Cluster::step_role(pid, input);
    if (process.node.role == Role::Server) fail(audit_.see_step(pid));
    if (pid == coordinator_pid_) fail(restores_.see(coordinator().stats()));
    if (pid == coordinator_pid_ && coordinator().first_model())
      audit_.see_first_model(coordinator().first_model());
  }

  void log_input(Pid pid, const core::Input& input) {
    static constexpr const char* kNames[] = {
        "Started",          "Received", "PeerUp",      "PeerDown",        "TimerFired",
        "GradientComputed", "Measured", "ProcessDied", "StopRequested",   "MoreComputed",
        "FromScript",       "Saved",    "SaveNow",     "MachinesChanged", "LeaseRenewed",
        "MainChanged",      "Resumed",  "Encoded"};
    static_assert(std::size(kNames) == std::variant_size_v<core::Input>);
    if (const auto* received = std::get_if<core::Received>(&input)) {
      log(pid, cat("<- ", to_string(received->from), " ", protocol::name_of(received->message)));
    } else if (!std::holds_alternative<core::TimerFired>(input)) {
      log(pid, kNames[input.index()]);
    }
  }

  void on_output(Pid pid, core::Output& output) override {
    TestProcess& process = processes_[pid];
    fail(audit_.tables().see_output(pid, output));
    if (auto* send = std::get_if<core::Send>(&output)) {
      fail(audit_.see_send(pid, *send));
      const auto* push = std::get_if<protocol::Push>(&send->message);
      if (push != nullptr && !host_checker_.is_forked()) fail(lookahead_.see_push(*push));
      if (const auto* decide = std::get_if<protocol::Decide>(&send->message))
        fail(main_loop_.see_progress(decide->progress));
      if (is_bad_now(pid) && test_.bad_worker->hits_payloads) overwrite_payload(*send);
      if (auto* pong = std::get_if<protocol::Pong>(&send->message); pong && process.hang) {
        const auto lasted = static_cast<std::uint64_t>((world_.now() - process.hung_since).count());
        pong->activity = {protocol::ScriptActivity::Kind::Loading, lasted, lasted, 1};
      }
    } else if (const auto* compute = std::get_if<core::Compute>(&output)) {
      restores_.see_compute(pid, *compute);
      if (host_checker_.has_lost_main() || host_checker_.is_forked()) main_loop_.see_new_main();
      if (process.script != nullptr) count_part(pid, *compute);
      const bool acts_as_main = process.is_main && !counters_[pid].is_wrong();
      fail(main_loop_.see_part(acts_as_main, compute->begin, compute->count));
      const bool is_main_script = process.script != nullptr && process.is_main;
      if (!host_checker_.is_forked())
        fail(lookahead_.see_pass({process.node.index}, is_main_script, *compute));
      result_.passes_ahead = lookahead_.passes_ahead();
      fail(audit_.tables().computes(pid, *compute));
      fail(audit_.see_compute(pid, *compute, network_.lost() + network_.breaks() > 0));
    } else if (const auto* record = std::get_if<core::Record>(&output)) {
      if (is_decision(pid, *record)) see_decision(record->line);
    } else if (const auto* save = std::get_if<core::Save>(&output)) {
      if (save->when != core::Save::When::Best) see_checkpoint(save->checkpoint);
    } else if (const auto* cancel = std::get_if<core::Cancel>(&output);
               cancel && process.is_blocked) {
      // A script that has ended notices nothing. Another one stops waiting for its lease.
      process.thread.is_cancelled |= process.thread.job->step == cancel->step;
      return;
    }
    CheckedHosts::on_output(pid, output);
  }

  void count_part(Pid pid, const core::Compute& part) {
    if (processes_[pid].script->has_ended()) return;
    LoopCounter& counter = counters_[pid];
    const std::uint64_t batch = part.begin / test_.script->positions;
    counter.reach(batch);
    if (counter.has_succeeded() && !host_checker_.is_forked())
      fail(main_loop_.see_part_of_successor(counter.iterations(), batch));
    counter.iterate();
  }

  void see_decision(const std::string& line) {
    result_.decisions.push_back(line);
    fail(audit_.see_decision(line));
    log(coordinator_pid_, line);
  }

  void see_checkpoint(const core::Checkpoint& checkpoint) {
    std::uint64_t settled = 0;
    for (const protocol::Range& range : checkpoint.settled) settled += range.count;
    if (settled != checkpoint.samples + checkpoint.samples_skipped) {
      fail("invariant 6: a checkpoint miscounts its samples");
    }
  }

  bool is_bad_now(Pid pid) {
    const std::optional<BadWorker>& bad = test_.bad_worker;
    if (!bad || node_of(pid) != worker_node(bad->worker)) return false;
    const Step made = batches_begun(bad->worker.value);
    return made > bad->from && made - bad->from <= bad->steps;
  }

  // The audit has seen the true payload. So it notices if any shard applies this one.
  void overwrite_payload(core::Send& send) {
    const bool is_gradient = std::holds_alternative<protocol::Push>(send.message) ||
                             std::holds_alternative<protocol::Extension>(send.message);
    if (!is_gradient || !send.payload || send.to != server_node(0)) return;
    const MutablePayload garbage = pool_.take(size_of(send.payload));
    std::ranges::fill(garbage->bytes(),
                      std::isnan(test_.bad_worker->factor) ? std::byte{0xFF} : std::byte{0x70});
    send.payload = garbage;
  }

  core::GradientComputed compute_gradient(Pid pid) override {
    TestProcess& process = processes_[pid];
    const bool is_scaled = is_bad_now(pid) && !test_.bad_worker->hits_payloads;
    scaled_.set_factor(is_scaled ? test_.bad_worker->factor : 1);
    core::GradientComputed computed = Cluster::compute_gradient(pid);
    check_holdings(pid, scaled_.take_samples(), computed.error);
    fail(audit_.tables().computed(pid));
    const bool is_early = process.thread.job->heads.front().step != computed.step;
    if (!computed.parts.empty() && !is_early) process.made = computed;
    return computed;
  }

  // ---- scripts

  std::unique_ptr<parameter_server::Trainer> make_trainer(Pid pid) override {
    return audit_.tables().watch(
        pid, std::make_unique<ClippingTrainer>(make_model_or_script(pid), test_.max_norm));
  }

  std::unique_ptr<parameter_server::Trainer> make_model_or_script(Pid pid) {
    if (!test_.script) return Cluster::make_trainer(pid);
    auto script = std::make_unique<Script>(test_, node_of(pid).index, scaled_);
    processes_[pid].script = script.get();
    return script;
  }

  void begin_compute(Pid pid) override {
    if (!script_blocks(pid)) return unblock(pid);
    TestProcess& process = processes_[pid];
    process.is_blocked = true;
    if (!test_.script->timeout || process.script->has_ended()) return;
    world_.plan(world_.now() + *test_.script->timeout, [this, pid, serial = process.thread.serial] {
      const TestProcess& later = processes_[pid];
      if (later.is_alive && later.is_blocked && later.thread.serial == serial) unblock(pid);
    });
  }

  void unblock(Pid pid) {
    processes_[pid].is_blocked = false;
    Cluster::begin_compute(pid);
  }

  // Other scripts have ended, and cannot do the main script's last work any more.
  bool is_main_lost_too_late() const {
    const bool lacks_script = result_.why == cluster::end_without_main_script().why ||
                              result_.why.starts_with("no worker is left");
    return host_checker_.has_lost_main() && lacks_script &&
           std::ranges::any_of(processes_, [](const TestProcess& process) {
             return process.script != nullptr && process.script->has_ended();
           });
  }

  // A script never answers once it has ended.
  bool script_blocks(Pid pid) {
    const TestProcess& process = processes_[pid];
    Script* const script = process.script;
    const core::Compute& job = *process.thread.job;
    if (script == nullptr) return false;
    if (!script->has_ended() && script->ends_before(job.begin)) end_script(pid);
    if (script->has_ended() || counters_[pid].must_wait()) return true;
    if (process.thread.is_cancelled) return false;
    return !script->can_begin(
        job.begin, std::get<std::unique_ptr<parameter_server::Worker>>(process.role)->samples());
  }

  // This follows Connection._end_script in the Python package. The worker and the agent learn of
  // the script's end by different paths, so either may be first. The main script's worker stays
  // until the run ends.
  void end_script(Pid pid) {
    processes_[pid].script->end();
    log(pid, "its script has ended");
    hosts_.say(pid, cluster::ScriptFinished{});
    const Time soon = world_.now() + Duration{rng_.between(0, kDeathNoticed.count())};
    if (processes_[pid].is_main && !counters_[pid].is_wrong()) {
      // A successor's own `break` ends the run early, as that of worker 0 does.
      const auto& breaks = test_.script->breaks_after;
      const std::uint32_t rank = node_of(pid).index;
      if (rank > 0 && rank < breaks.size() && breaks[rank]) test_.may_fail = true;
      return world_.plan(soon, [this, pid] { hosts_.say(pid, cluster::ScriptEnded{}); });
    }
    const core::StopRequested stop{
        .exit_code = ExitCode::Ok, .why = "the script has ended", .saves_cache = true};
    world_.plan(soon, [this, pid, stop] { deliver(pid, stop); });
  }

  TestScenario& test_;  // The driver's scenario is its base.
  ScaledSource& scaled_;
  std::deque<TestProcess> processes_;
  std::vector<const Fault*> waiting_faults_;  // They wait for a step of their worker.
  Audit audit_;
  RestoreChecker restores_{test_, topology_, hosts_, host_checker_};
  MainLoopChecker main_loop_{test_};
  LookaheadChecker lookahead_{test_};
  std::optional<Pid> main_pid_;
  // A master that was cut off has ended the run alone. The other hosts go on without its
  // partitions, so the last coordinator does not belong to the run's exit code.
  bool is_stranded_ = false;
  Version version_ = 0;  // The highest one so far.
  Time stepped_{};       // Time of that update.
};

}  // namespace

SimResult run(TestScenario scenario, const SimOptions& options) {
  scenario.agent.is_script = scenario.script.has_value();
  scenario.run.servers = std::max(scenario.run.servers, scenario.agent.server_hosts);
  std::uint64_t dense_floats = scenario.parameter_count;
  for (const TensorShape& table : scenario.tables) dense_floats -= table.size();
  Quadratic quadratic(dense_floats);
  LayeredQuadratic layered(scenario.tensors);
  core::GradientSource& dense =
      scenario.tensors.empty() ? static_cast<core::GradientSource&>(quadratic) : layered;
  TableQuadratic builtin(dense, scenario.tables);
  core::GradientSource& source = options.source != nullptr ? *options.source : builtin;
  ScaledSource scaled(source);
  SimResult result;
  CheckedCluster(scenario, options, source, scaled, result).run_checked();
  return result;
}

}  // namespace paceline::sim
