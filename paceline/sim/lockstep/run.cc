#include "paceline/sim/lockstep/run.h"

#include <algorithm>
#include <deque>
#include <map>
#include <memory>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/leased.h"
#include "paceline/core/lockstep/exchange/aggregator.h"
#include "paceline/sim/driver.h"
#include "paceline/sim/lockstep/checker.h"
#include "paceline/sim/lockstep/script.h"

namespace paceline::sim::lockstep {
namespace {

using core::lockstep::count_of;

constexpr Duration kWrite = std::chrono::milliseconds(30);  // of a checkpoint
constexpr Duration kStuck = std::chrono::seconds(200);      // Longest time in which no step ends.
constexpr Duration kHung = std::chrono::minutes(20);        // Extra time if a script hangs.
constexpr Duration kAllReduce = std::chrono::milliseconds(2);
constexpr Duration kReportEvery = std::chrono::milliseconds(500);
constexpr Duration kNoRescue = std::chrono::seconds(10);  // Time until a hung process ends.
constexpr std::uint64_t kEndless = 1'000'000;             // events

// Names the message, with the numbers that explain a run.
std::string text_of(const protocol::Message& message) {
  std::string text(protocol::name_of(message));
  if (const auto* it = std::get_if<protocol::Assign>(&message)) {
    text += cat(" ", it->round, ": mode ", static_cast<int>(it->mode), ", step ", it->step, "+",
                it->steps);
  } else if (const auto* report = std::get_if<protocol::Report>(&message)) {
    text += cat(": finished ", report->finished, ", released ", report->released, ", step ",
                report->position.step, ", trained ", count_of(report->position.trained), ", epoch ",
                report->epoch, " until ", report->until, report->has_ended ? ", ended" : "");
  } else if (const auto* over = std::get_if<protocol::EpochOver>(&message)) {
    text += cat(" ", over->epoch, " until ", over->until, ", the run is in ", over->run_epoch);
  }
  return text;
}

core::agent::Options options_of_agents(const Setup& setup) {
  core::agent::Options options = setup.cluster.agent;
  options.is_script = true;
  options.is_resumed = setup.run.history.resume != nullptr;
  options.engine = core::Engine::Lockstep;
  options.has_code = !setup.run.code.empty();
  options.min_machines = setup.run.quorum.machines;
  return options;
}

Scenario scenario_of(const Setup& setup) {
  Scenario scenario = setup.cluster;
  scenario.run.workers = setup.run.workers;
  scenario.script.emplace();
  return scenario;
}

// A Run gives the Driver the roles of one `paceline run`, their scripts and their checkers.
class Run final : Driver, Script::Listener {
 public:
  // The run adds to the outcome. All arguments outlive it. An unchecked run has no `checker`.
  Run(const Setup& setup, const SimOptions& options, Learner& learner, Checker* checker,
      Outcome& outcome)
      : Driver(scenario_of(setup), options_of_agents(setup), options, checker != nullptr, outcome),
        setup_(setup),
        learner_(learner),
        checker_(checker),
        outcome_(outcome) {
    const Rng rng(scenario_.seed);
    for (const Speed& speed : scenario_.speeds) {
      clocks_.emplace_back(speed, rng.stream("speed", clocks_.size()), rng.stream("together"));
    }
    outcome_.steps.resize(clocks_.size());
    hosts_.disk(0).checkpoint = setup.run.history.resume;
  }

  // Returns the setup with which somebody resumes the run, if a fault asks for that.
  std::optional<Setup> run() {
    hosts_.begin();
    for (const Fault& fault : scenario_.faults) world_.plan(fault.at, [&] { inject(fault); });
    const bool is_cut = !run_events() || learner_.is_done() || !outcome_.endless.empty();
    if (coordinator_ != nullptr) sum_up(coordinator_->stats());
    if (is_cut) return std::nullopt;
    if (hosts_.is_running()) fail("promise 5: nothing is left to happen, and no end");
    if (!outcome_.failure.empty()) return std::nullopt;
    const Hosts::End end =
        hosts_.end().value_or(Hosts::End{{ExitCode::Failed, "all hosts are lost"}});
    outcome_.exit_code = to_int(end.how.exit_code);
    outcome_.why = end.how.why;
    outcome_.saved = saved_[end.site];
    if (checker_ == nullptr) return std::nullopt;
    if (hosts_.checker().may_end_early()) checker_->allow_failure();
    checker_->see_result_killed(killed_result());
    fail(checker_->check_end(outcome_));
    if (end.how.exit_code != ExitCode::Interrupted || !resumes_) return std::nullopt;
    return resumed(hosts_.disk(end.site).best());
  }

 private:
  struct Process : ProcessState {
    // A process has one of these roles.
    std::unique_ptr<core::Leased<core::lockstep::Coordinator>> coordinator = {};
    std::unique_ptr<core::lockstep::Aggregator> aggregator = {};
    std::unique_ptr<Script> script = {};
    bool has_thrown = false;
    bool is_interrupted = false;
    bool is_killed = false;  // by a fault
    bool is_told_to_leave = false;
    std::optional<Time> wakes = {};
  };

  bool is_over() override { return !hosts_.is_running() || learner_.is_done(); }

  // A host that has missed the end, or has lost its majority, waits for the others.
  void after_event() override {
    if (checker_ == nullptr) return;
    Duration limit = checker_->has_hung() ? kStuck + kHung : kStuck;
    if (hosts_.end() || hosts_.checker().has_lost_majority())
      limit += scenario_.agent.minority_timeout;
    if (world_.now() - std::max(progressed_, calm_from_) > limit)
      fail("promise 5: the run is stuck");
    if (outcome_.events > kEndless) fail("promise 5: the run does not end");
  }

  // Returns the positions of a last model that only killed scripts had, or 0.
  std::uint64_t killed_result() const {
    std::uint64_t killed = 0;
    std::uint64_t spared = 0;
    bool has_main_ended = false;
    for (const Process& each : processes_) {
      if (!each.script) continue;
      has_main_ended |= each.is_main && each.script->has_ended();
      if (each.is_told_to_leave && !each.is_killed) continue;  // The run cannot keep it.
      std::uint64_t& most = each.is_killed ? killed : spared;
      most = std::max(most, count_of(each.script->worker().script().position.trained));
    }
    return has_main_ended && killed > spared ? killed : 0;
  }

  // The faults that are still to come hit the next run.
  Setup resumed(std::shared_ptr<const core::Checkpoint> checkpoint) const {
    Setup next = setup_;
    next.run.history.resume = std::move(checkpoint);
    Scenario& cluster = next.cluster;
    std::erase_if(cluster.faults, [&](const Fault& fault) { return fault.at <= world_.now(); });
    for (Fault& fault : cluster.faults) fault.at -= world_.now();
    for (HostSpec& host : cluster.hosts) host.joins = {};
    return next;
  }

  // ---- the children of the agents

  Pid start_child(Site site, const core::agent::Spawn& spawn) override {
    Process& process = processes_.emplace_back();
    process.is_main = spawn.is_main;
    const Pid pid = start(process, spawn.node, site);
    if (spawn.node == kCoordinator) {
      start_coordinator(pid, spawn);
    } else if (spawn.node.role == Role::Server) {
      process.aggregator = std::make_unique<core::lockstep::Aggregator>(pool_);
    } else {
      const std::uint32_t rank = spawn.node.index;
      start_script(pid);
      if (rank < scenario_.start_at.size()) pause(pid, scenario_.start_at[rank]);
    }
    return pid;
  }

  void start_scheduled(NodeId worker, Site site) override {
    if (worker.index != site) fail("the hosts have joined in another order than their workers");
    start_script(start(processes_.emplace_back(), worker, site));
  }

  void start_script(Pid pid) {
    const std::uint32_t rank = node_of(pid).index;
    processes_[pid].script =
        std::make_unique<Script>(setup_, WorkerId{rank}, pid + 1, clocks_[rank % clocks_.size()],
                                 learner_, static_cast<Listener&>(*this), pool_);
  }

  void start_coordinator(Pid pid, const core::agent::Spawn& spawn) {
    core::lockstep::Options options = setup_.run;
    options.machines = spawn.coordinator.machines;
    options.history = hosts_.disk(topology_.site_of(pid)).history(spawn, true);
    if (spawn.coordinator.has_trained) options.quorum = {};
    auto& role = processes_[pid].coordinator =
        std::make_unique<core::Leased<core::lockstep::Coordinator>>(spawn.coordinator.lease,
                                                                    std::move(options), pool_);
    if (adopt_coordinator(pid, spawn.coordinator.term, role->inner().stats(), kReportEvery))
      coordinator_ = &role->inner();
  }

  // A long run on a timetable starts thousands of scripts, and each one has a model.
  void on_end(Pid pid) override {
    if (scenario_.has_timetable())
      world_.plan(world_.now(), [this, pid] { processes_[pid].script.reset(); });
  }

  void inject(const Fault& fault) {
    const std::vector<Pid> victims = topology_.processes_at(fault.node);
    if (hosts_.end() || victims.empty()) return;
    const Pid pid = victims.back();
    if (fault.kind == Fault::Kind::Kill && hosts_.is_too_early_to_kill(pid))
      return world_.plan(world_.now() + kWrite, [this, &fault] { inject(fault); });
    calm_from_ = std::max(calm_from_, world_.now());
    log(pid, cat("fault ", static_cast<int>(fault.kind)));
    if (fault.kind == Fault::Kind::BreakLink) return network_.break_link(fault.node, fault.peer);
    if (fault.kind == Fault::Kind::Stop && fault.node == kCoordinator) {
      resumes_ = fault.restart_after.has_value();
      return hosts_.signal(0, ExitCode::Interrupted, "Ctrl+C");
    }
    processes_[pid].is_killed |= fault.kind == Fault::Kind::Kill;
    processes_[pid].is_told_to_leave |= fault.kind == Fault::Kind::Stop;
    hit(pid, fault, {.exit_code = ExitCode::Terminated, .why = "SIGTERM", .drains = true});
  }

  void interrupt(Pid pid, const protocol::Interrupt& order) {
    Script& script = *processes_[pid].script;
    if (!script.hangs())
      return fail(cat("promise 8: a healthy script is interrupted: ", order.why));
    if (!order.restarts || std::exchange(processes_[pid].is_interrupted, true)) return;
    script.rescue();
    if (setup_.program.hang->gives_replica) return;
    when_awake(pid, world_.now() + kNoRescue, [this, pid] { kill(pid, "hung"); });
  }

  // ---- inputs and outputs

  void receive(Pid pid, core::Input& input) override { deliver(pid, std::move(input)); }

  void perform(Pid pid, const core::Input& input) override {
    ++outcome_.events;
    hosts_.took(pid, input);
    Process& process = processes_[pid];
    if (process.script) return perform_script(pid, input);
    if (process.aggregator) return carry_out(pid, process.aggregator->step(world_.now(), input));
    core::Outputs outputs = process.coordinator->step(world_.now(), input);
    const core::RunStats& stats = process.coordinator->inner().stats();
    hosts_.stepped(pid, stats);
    if (options_.tap) options_.tap(world_.now(), input, outputs, stats);
    carry_out(pid, std::move(outputs));
  }

  void perform_script(Pid pid, const core::Input& input) {
    Process& process = processes_[pid];
    running_ = pid;
    if (checker_ && hosts_.checker().is_forked()) checker_->forget_ids();
    if (const auto* main = std::get_if<core::MainChanged>(&input)) {
      process.is_main = main->is_main;
      if (process.script->has_ended()) ended(false);
    }
    if (const auto* received = std::get_if<core::Received>(&input)) {
      const auto* order = std::get_if<protocol::Interrupt>(&received->message);
      if (order != nullptr) interrupt(pid, *order);
      // The HostChecker allows a restart after an exception. It must not cost the best replica.
      const auto* expelled = std::get_if<protocol::Expelled>(&received->message);
      if (checker_ && expelled != nullptr && expelled->incarnation > 0) {
        process.has_thrown |= count_of(process.script->worker().script().position.trained) <
                              std::max<std::uint64_t>(checker_->most_trained(), 1);
      }
    }
    carry_out(pid, process.script->worker().step(world_.now(), input));
    if (!process.is_alive) return;
    const std::optional<Time> wakes = process.script->advance(world_.now());
    const core::TimerFired poke{core::TimerId::Wake};
    core::lockstep::Worker& worker = process.script->worker();
    if (worker.link().has_outputs()) carry_out(pid, worker.step(world_.now(), poke));
    if (!wakes || std::exchange(process.wakes, wakes) == wakes) return;
    when_awake(pid, *wakes, [this, pid, poke] { perform(pid, poke); });
  }

  void carry_out(Pid pid, core::Outputs outputs) { carry_out_all(pid, outputs); }

  void on_output(Pid pid, core::Output& output) override {
    if (auto* send = std::get_if<core::Send>(&output)) on_send(pid, *send);
    if (const auto* save = std::get_if<core::Save>(&output)) write(pid, *save);
    if (const auto* stop = std::get_if<core::Stop>(&output)) carry_out(pid, *stop);
    const auto* line = std::get_if<core::Log>(&output);
    if (checker_ && line && line->text.starts_with(core::lockstep::MergeGuard::kRefusal))
      fail(cat("promise 13: ", line->text));
  }

  void on_send(Pid pid, core::Send& send) {
    if (setup_.corrupt) setup_.corrupt(node_of(pid), send);
    auto* const ping = std::get_if<protocol::Ping>(&send.message);
    if (ping != nullptr && processes_[pid].script)
      ping->activity = processes_[pid].script->activity(world_.now());
    const auto* assign = std::get_if<protocol::Assign>(&send.message);
    if (checker_ && assign) fail(checker_->see(*assign));
    if (options_.keep_log && ping == nullptr &&
        !std::holds_alternative<protocol::Pong>(send.message))
      log(pid, cat("-> ", to_string(send.to), " ", text_of(send.message)));
  }

  void carry_out(Pid pid, const core::Stop& stop) {
    if (stop.exit_code == ExitCode::Bug || stop.why.find("does not fit") != std::string::npos)
      fail(cat(to_string(node_of(pid)), " ends: ", stop.why));
    if (processes_[pid].is_interrupted) return kill(pid, "hung");
    hosts_.say(pid, stop);
    end_process(pid, processes_[pid].has_thrown ? kExceptionExitCode : to_int(stop.exit_code),
                stop.why);
  }

  void write(Pid pid, const core::Save& save) {
    const auto checkpoint = std::make_shared<const core::Checkpoint>(save.checkpoint);
    const Site site = topology_.site_of(pid);
    protocol::Position position;
    if (checker_) fail(checker_->see_save(save, Rng(outcome_.events).next(), position));
    if (processes_[pid].script) {
      hosts_.disk(site).cached = checkpoint;
      return hosts_.say(pid, core::agent::CacheSaved{});
    }
    when_awake(pid, world_.now() + kWrite, [=, this, when = save.when] {
      Disk& disk = hosts_.disk(site);
      disk = {.checkpoint = checkpoint, .stats = disk.stats};
      saved_[site] = position;
      if (when == core::Save::When::Running) return perform(pid, core::Saved{});
      hosts_.say(pid, core::agent::ModelSaved{when == core::Save::When::Complete});
      perform(pid, core::Saved{.sha256 = sha256_of(*checkpoint)});
    });
  }

  // ---- what the running script does

  void stepped(WorkerId worker, Time began, const protocol::Position& position,
               bool has_trained) override {
    if (checker_ == nullptr) return;
    ++outcome_.steps[worker.value % outcome_.steps.size()];
    outcome_.shares.clear();
    for (const core::WorkerStats& each : coordinator_->stats().workers)
      outcome_.shares.push_back(each.share);
    progressed_ = world_.now();
    if (has_trained) outcome_.steps_ended.emplace_back(topology_.site_of(running_), progressed_);
    first_step_ = std::min(first_step_, began);
    outcome_.seconds = to_seconds(progressed_ - first_step_);
    fail(checker_->see_step(position));
  }

  void restored(const protocol::Position& before, const protocol::Position& now) override {
    if (checker_ == nullptr) return;
    const HostChecker& checker = hosts_.checker();
    const Program& program = setup_.program;
    const bool is_healthy = checker.is_healthy(topology_.site_of(running_)) &&
                            processes_[running_].paused_until == Time{} && scenario_.cuts.empty();
    const bool is_sound = !program.garbage && program.spike_every == 0 && !program.skips_alone;
    if (!is_healthy || !is_sound || checker.is_forked() || !before.is_exact) return;
    if (count_of(now.trained) >= count_of(before.trained)) return;
    fail(cat("promise 9: a healthy script goes back from step ", before.step, " to ", now.step));
  }

  void returned(std::uint64_t epoch, const Model& model) override {
    if (checker_) fail(checker_->see_epoch(epoch, model));
  }

  void missed(const std::string& what) override {
    if (checker_ && !checker_->has_faults() && !setup_.program.fails)
      fail(cat("promise 12: the main script cannot validate ", what));
  }

  void ended(bool has_failed) override {
    log(running_, has_failed ? "the script has failed" : "the script has ended");
    if (checker_ && has_failed) checker_->see_exception();
    processes_[running_].has_thrown |= has_failed;
    if (!has_failed && !processes_[running_].is_main) return;
    const core::agent::ScriptEnded event{has_failed ? ExitCode::Failed : ExitCode::Ok};
    world_.plan(world_.now() + kDeathNoticed * static_cast<std::int64_t>(scenario_.seed % 2),
                [this, pid = running_, event] { hosts_.say(pid, event); });
  }

  void all_reduce(const protocol::Group& group, double weight, Collectives::Done done) override {
    const auto end = [=, this, pid = running_](const std::vector<double>& sum) {
      when_awake(pid, world_.now() + kAllReduce, [=, this] {
        done(sum);
        perform(pid, core::TimerFired{core::TimerId::Wake});
      });
    };
    collectives_.all_reduce(group, processes_[running_].script->worker().script().model(), weight,
                            end);
  }

  bool may_hang() override { return checker_ && checker_->may_hang(); }

  void fail(const std::string& what) override { Driver::fail(what); }
  using Driver::note;
  void note(const std::string& text) override { log(running_, text); }

  const Setup& setup_;
  Learner& learner_;
  Checker* checker_;
  Outcome& outcome_;
  std::vector<StepClock> clocks_;
  Collectives collectives_{scenario_.seed, setup_.collective_faults};
  std::deque<Process> processes_;
  Pid running_ = 0;                                           // The script that calls the Listener.
  const core::lockstep::Coordinator* coordinator_ = nullptr;  // The newest one.
  std::map<Site, std::optional<protocol::Position>> saved_{{0, outcome_.saved}};
  bool resumes_ = false;
  Time first_step_ = Time::max();
  Time progressed_{};
  Time calm_from_ = scenario_.hosts_calm_from();
};

}  // namespace

Outcome run(const Setup& setup, Learner& learner, Checker& checker, const SimOptions& options) {
  Outcome outcome;
  for (std::optional<Setup> next = setup; next && outcome.failure.empty();) {
    const Setup current = std::move(*next);
    checker.forget_ids();
    next = Run(current, options, learner, &checker, outcome).run();
  }
  return outcome;
}

Outcome run(const Setup& setup, Learner& learner, const SimOptions& options) {
  Outcome outcome;
  Run(setup, options, learner, nullptr, outcome).run();
  return outcome;
}

}  // namespace paceline::sim::lockstep
