#include "paceline/sim/lockstep.h"

#include <algorithm>
#include <array>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/core/leased.h"
#include "paceline/core/lockstep/aggregator.h"
#include "paceline/protocol/codec.h"
#include "paceline/sim/hosts.h"
#include "paceline/sim/lockstep_promises.h"
#include "paceline/sim/lockstep_script.h"

namespace paceline::sim::lockstep {
namespace {

using core::lockstep::count_of;

constexpr Duration kNoticeEnd = std::chrono::milliseconds(5);
constexpr Duration kWrite = std::chrono::milliseconds(30);  // of a checkpoint
constexpr Duration kStuck = std::chrono::seconds(200);      // No step has ended for so long.
constexpr Duration kHung = std::chrono::minutes(20);        // A script that hangs adds so much.
constexpr Duration kReportEvery = std::chrono::milliseconds(500);
constexpr Duration kNoRescue = std::chrono::seconds(10);  // A hung process ends then.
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

// A Run drives all processes of one `paceline run`. The agents of its Hosts start and end them.
class Run final : Children, Script::Listener {
 public:
  // The run adds to the outcome. All arguments outlive it.
  Run(const Setup& setup, Promises& promises, Outcome& outcome, bool keeps_log, const Tap& tap)
      : setup_(setup),
        cluster_(scenario_of(setup)),
        promises_(promises),
        outcome_(outcome),
        keeps_log_(keeps_log),
        tap_(tap),
        topology_(world_, cluster_),
        network_(world_, *this, topology_, cluster_, true),
        hosts_(world_, cluster_, options_of_agents(setup), topology_, network_, *this) {
    for (const Speed& speed : cluster_.speeds) {
      clocks_.emplace_back(speed, Rng(cluster_.seed).stream("speed", clocks_.size()));
    }
    outcome_.steps.resize(clocks_.size());
    hosts_.disk(0).checkpoint = setup.run.history.resume;
  }

  // Returns the setup with which somebody resumes the run, if a fault asks for that.
  std::optional<Setup> run() {
    hosts_.begin();
    for (const Fault& fault : cluster_.faults) world_.plan(fault.at, [&] { inject(fault); });
    while (outcome_.failure.empty() && !world_.is_empty() && hosts_.is_running()) {
      world_.run_next();
      check_progress();
    }
    if (coordinator_ != nullptr) outcome_.stats = coordinator_->stats();
    if (hosts_.is_running()) fail("promise 5: nothing is left to happen, and no end");
    if (!outcome_.failure.empty()) return std::nullopt;
    const Hosts::End end =
        hosts_.end().value_or(Hosts::End{{ExitCode::Failed, "all hosts are lost"}});
    outcome_.end = {end.how.exit_code, end.how.why};
    outcome_.saved = saved_[end.site];
    outcome_.is_forked = hosts_.checker().is_forked();
    if (hosts_.checker().may_end_early()) promises_.allow_failure();
    fail(promises_.check_end(outcome_));
    if (end.how.exit_code != ExitCode::Interrupted || !resumes_) return std::nullopt;
    return resumed(hosts_.disk(end.site).best());
  }

 private:
  struct Process {
    // A process has one of these roles.
    std::unique_ptr<core::Leased<core::lockstep::Coordinator>> coordinator = {};
    std::unique_ptr<core::lockstep::Aggregator> aggregator = {};
    std::unique_ptr<Script> script = {};
    bool is_alive = true;
    bool is_main = false;
    bool has_thrown = false;
    bool is_interrupted = false;
    Time frozen_until{};
    std::array<std::uint64_t, core::kTimers> timers{};  // Each counts how often it was set.
    std::optional<Time> wakes = {};
  };

  // A host that has missed the end, or has lost its majority, waits for the others.
  void check_progress() {
    Duration limit = promises_.has_hung() ? kStuck + kHung : kStuck;
    if (hosts_.end() || hosts_.checker().has_lost_majority())
      limit += cluster_.agent.minority_timeout;
    if (world_.now() - std::max(progressed_, calm_from_) > limit)
      fail("promise 5: the run is stuck");
    if (outcome_.events > kEndless) fail("promise 5: the run does not end");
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

  std::optional<Pid> spawn(Site site, const core::agent::Spawn& spawn) override {
    const auto pid = static_cast<Pid>(processes_.size());
    Process& process = processes_.emplace_back(Process{.is_main = spawn.is_main});
    network_.process_started(pid, spawn.node, site);
    log(pid, "starts");
    deliver(pid, core::Started{});
    if (spawn.node == kCoordinator) {
      start_coordinator(pid, spawn);
    } else if (spawn.node.role == Role::Server) {
      process.aggregator = std::make_unique<core::lockstep::Aggregator>(pool_);
    } else {
      const std::uint32_t rank = spawn.node.index;
      process.script =
          std::make_unique<Script>(setup_, WorkerId{rank}, pid + 1, clocks_[rank % clocks_.size()],
                                   promises_.judge(), static_cast<Listener&>(*this), pool_);
      if (rank < cluster_.start_at.size()) pause(pid, cluster_.start_at[rank]);
    }
    return pid;
  }

  // A host that was cut off may start a coordinator that the run has replaced already.
  void start_coordinator(Pid pid, const core::agent::Spawn& spawn) {
    core::lockstep::Options options = setup_.run;
    options.machines = spawn.coordinator.machines;
    options.history = hosts_.disk(topology_.site_of(pid)).history(spawn, true);
    if (spawn.coordinator.has_trained) options.quorum = {};
    auto& role = processes_[pid].coordinator =
        std::make_unique<core::Leased<core::lockstep::Coordinator>>(spawn.coordinator.lease,
                                                                    std::move(options), pool_);
    hosts_.watch(pid, role->inner().stats(), kReportEvery);
    if (spawn.coordinator.term < term_) return;
    term_ = spawn.coordinator.term;
    coordinator_ = &role->inner();
  }

  void kill(Pid pid, const std::string& why) override { end_process(pid, -9, why); }

  void pause(Pid pid, Duration length) override {
    processes_[pid].frozen_until = std::max(processes_[pid].frozen_until, world_.now() + length);
  }

  void end_process(Pid pid, int exit_code, const std::string& why) {
    log(pid, cat("ends: ", why));
    processes_[pid].is_alive = false;
    hosts_.ended(pid, exit_code, why);
    network_.process_ended(pid);
  }

  void inject(const Fault& fault) {
    const std::vector<Pid> hit = topology_.processes_at(fault.node);
    if (hosts_.end() || hit.empty()) return;
    const Pid pid = hit.back();
    if (fault.kind == Fault::Kind::Kill && hosts_.is_too_early_to_kill(pid))
      return world_.plan(world_.now() + kWrite, [this, &fault] { inject(fault); });
    calm_from_ = std::max(calm_from_, world_.now());
    log(pid, cat("fault ", static_cast<int>(fault.kind)));
    if (fault.kind == Fault::Kind::BreakLink) return network_.break_link(fault.node, fault.peer);
    if (fault.kind == Fault::Kind::Pause) return pause(pid, fault.length);
    if (fault.kind == Fault::Kind::Kill) return kill(pid, "killed");
    if (fault.node == kCoordinator) {
      resumes_ = fault.restart_after.has_value();
      return hosts_.signal(0, ExitCode::Interrupted, "Ctrl+C");
    }
    deliver(pid, core::StopRequested{
                     .exit_code = ExitCode::Terminated, .why = "SIGTERM", .drains = true});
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

  // ---- the drivers

  bool is_alive(Pid pid) const override { return processes_[pid].is_alive; }
  bool answers(Pid pid) const override {
    return is_alive(pid) && world_.now() >= processes_[pid].frozen_until;
  }
  void receive(Pid pid, core::Input& input) override { deliver(pid, std::move(input)); }
  void deliver(Pid pid, core::Input input) override {
    when_awake(pid, world_.now(), [this, pid, input = std::move(input)] { perform(pid, input); });
  }

  // Actions that wait for a frozen process keep their order.
  void when_awake(Pid pid, Time at, std::function<void()> action) {
    world_.plan(std::max(at, world_.now()), [this, pid, action = std::move(action)]() mutable {
      if (answers(pid)) return action();
      if (is_alive(pid)) when_awake(pid, processes_[pid].frozen_until, std::move(action));
    });
  }

  void perform(Pid pid, const core::Input& input) {
    ++outcome_.events;
    hosts_.took(pid, input);
    Process& process = processes_[pid];
    if (process.script) return perform_script(pid, input);
    if (process.aggregator) return carry_out(pid, process.aggregator->step(world_.now(), input));
    core::Outputs outputs = process.coordinator->step(world_.now(), input);
    const core::RunStats& stats = process.coordinator->inner().stats();
    hosts_.stepped(pid, stats);
    if (tap_) tap_(world_.now(), input, outputs, stats);
    carry_out(pid, std::move(outputs));
  }

  void perform_script(Pid pid, const core::Input& input) {
    Process& process = processes_[pid];
    running_ = pid;
    if (hosts_.checker().is_forked()) promises_.judge().forget_ids();
    if (const auto* main = std::get_if<core::MainChanged>(&input)) {
      process.is_main = main->is_main;
      if (process.script->has_ended()) ended(false);
    }
    if (const auto* received = std::get_if<core::Received>(&input)) {
      const auto* order = std::get_if<protocol::Interrupt>(&received->message);
      if (order != nullptr) interrupt(pid, *order);
    }
    core::lockstep::Worker& worker = process.script->worker();
    carry_out(pid, worker.step(world_.now(), input));
    if (!process.is_alive) return;
    const std::optional<Time> wakes = process.script->advance(world_.now());
    const core::TimerFired poke{core::TimerId::Wake};
    if (worker.has_outputs()) carry_out(pid, worker.step(world_.now(), poke));
    if (!wakes || std::exchange(process.wakes, wakes) == wakes) return;
    when_awake(pid, *wakes, [this, pid, poke] { perform(pid, poke); });
  }

  void carry_out(Pid pid, core::Outputs outputs) {
    for (core::Output& output : outputs) {
      if (!is_alive(pid)) return;
      if (auto* send = std::get_if<core::Send>(&output)) {
        carry_out(pid, *send);
      } else if (const auto* connect = std::get_if<core::Connect>(&output)) {
        network_.connect(pid, connect->node);
      } else if (const auto* disconnect = std::get_if<core::Disconnect>(&output)) {
        network_.disconnect(pid, disconnect->node);
      } else if (const auto* timer = std::get_if<core::SetTimer>(&output)) {
        const auto id = static_cast<std::size_t>(timer->id);
        when_awake(pid, timer->at, [this, pid, id, count = ++processes_[pid].timers[id]] {
          if (processes_[pid].timers[id] == count)
            perform(pid, core::TimerFired{static_cast<core::TimerId>(id)});
        });
      } else if (const auto* line = std::get_if<core::Log>(&output)) {
        log(pid, line->text);
      } else if (const auto* save = std::get_if<core::Save>(&output)) {
        write(pid, *save);
      } else if (const auto* stop = std::get_if<core::Stop>(&output)) {
        carry_out(pid, *stop);
      }
    }
  }

  void carry_out(Pid pid, core::Send& send) {
    auto* const ping = std::get_if<protocol::Ping>(&send.message);
    if (ping != nullptr && processes_[pid].script)
      ping->activity = processes_[pid].script->activity(world_.now());
    if (const auto* assign = std::get_if<protocol::Assign>(&send.message))
      fail(promises_.see(*assign));
    fail(hosts_.checker().see_send(pid, send.message));
    if (keeps_log_ && ping == nullptr && !std::holds_alternative<protocol::Pong>(send.message))
      log(pid, cat("-> ", to_string(send.to), " ", text_of(send.message)));
    network_.send(pid, send);
  }

  void carry_out(Pid pid, const core::Stop& stop) {
    if (stop.exit_code == ExitCode::Bug || stop.why.find("does not fit") != std::string::npos)
      fail(cat(to_string(topology_.node_of(pid)), " ends: ", stop.why));
    if (processes_[pid].is_interrupted) return kill(pid, "hung");
    hosts_.say(pid, stop);
    end_process(pid, processes_[pid].has_thrown ? kExceptionExitCode : to_int(stop.exit_code),
                stop.why);
  }

  void write(Pid pid, const core::Save& save) {
    const auto checkpoint = std::make_shared<const core::Checkpoint>(save.checkpoint);
    const Site site = topology_.site_of(pid);
    protocol::Position position;
    fail(promises_.see_save(save, Rng(outcome_.events).next(), position));
    if (processes_[pid].script) {
      hosts_.disk(site).cached = checkpoint;
      return hosts_.say(pid, core::agent::CacheSaved{});
    }
    when_awake(pid, world_.now() + kWrite, [=, this, when = save.when] {
      Disk& disk = hosts_.disk(site);
      disk = {.checkpoint = checkpoint, .stats = disk.stats};
      saved_[site] = position;
      if (when != core::Save::When::Running)
        hosts_.say(pid, core::agent::ModelSaved{when == core::Save::When::Complete});
      perform(pid, core::Saved{});
    });
  }

  // ---- what the running script does

  void stepped(WorkerId worker, Time began, const protocol::Position& position,
               bool has_trained) override {
    ++outcome_.steps[worker.value % outcome_.steps.size()];
    outcome_.shares.clear();
    for (const core::WorkerStats& each : coordinator_->stats().workers)
      outcome_.shares.push_back(each.share);
    progressed_ = world_.now();
    if (has_trained) outcome_.steps_ended.emplace_back(topology_.site_of(running_), progressed_);
    first_step_ = std::min(first_step_, began);
    outcome_.seconds = to_seconds(progressed_ - first_step_);
    promises_.see_step(position);
  }

  void restored(const protocol::Position& before, const protocol::Position& now) override {
    const HostChecker& checker = hosts_.checker();
    const Program& program = setup_.program;
    const bool is_healthy = checker.is_healthy(topology_.site_of(running_)) &&
                            processes_[running_].frozen_until == Time{} && cluster_.cuts.empty();
    const bool is_sound = !program.garbage && program.spike_every == 0 && !program.skips_alone;
    if (!is_healthy || !is_sound || checker.is_forked() || !before.is_exact) return;
    if (count_of(now.trained) >= count_of(before.trained)) return;
    fail(cat("promise 9: a healthy script goes back from step ", before.step, " to ", now.step));
  }

  void returned(std::uint64_t epoch, const Model& model) override {
    fail(promises_.see_epoch(epoch, model));
  }

  void ended(bool has_failed) override {
    log(running_, has_failed ? "the script has failed" : "the script has ended");
    if (has_failed) promises_.see_exception();
    processes_[running_].has_thrown |= has_failed;
    if (!has_failed && !processes_[running_].is_main) return;
    const core::agent::ScriptEnded event{has_failed ? ExitCode::Failed : ExitCode::Ok};
    world_.plan(world_.now() + kNoticeEnd * static_cast<std::int64_t>(cluster_.seed % 2),
                [this, pid = running_, event] { hosts_.say(pid, event); });
  }

  bool may_hang() override { return promises_.may_hang(); }

  void fail(const std::string& what) override {
    if (what.empty() || !outcome_.failure.empty()) return;
    outcome_.failure = cat(what, " (at ", fixed(to_seconds(world_.now()), 6), " s)");
  }
  void note(const std::string& text) override { log(running_, text); }
  void log(Pid pid, const std::string& text) {
    if (keeps_log_)
      note(topology_.site_of(pid), cat(to_string(topology_.node_of(pid)), ": ", text));
  }
  void note(Site site, const std::string& text) override {
    if (!keeps_log_) return;
    outcome_.log.push_back(cat(fixed(to_seconds(world_.now()), 6), " ", key_of(site), " ", text));
  }

  const Setup& setup_;
  const Scenario cluster_;
  Promises& promises_;
  Outcome& outcome_;
  bool keeps_log_;
  const Tap& tap_;
  HeapPool pool_;
  World world_;
  Topology topology_;
  Network network_;
  Hosts hosts_;
  std::vector<StepClock> clocks_;
  std::deque<Process> processes_;
  Pid running_ = 0;                                           // This script calls the Listener.
  const core::lockstep::Coordinator* coordinator_ = nullptr;  // It is the newest one.
  std::uint64_t term_ = 0;
  std::map<Site, std::optional<protocol::Position>> saved_{{0, outcome_.saved}};
  bool resumes_ = false;
  Time first_step_ = Time::max();
  Time progressed_{};
  Time calm_from_ = cluster_.hosts_calm_from();
};

}  // namespace

Outcome run(const Setup& setup, bool keeps_log, const Tap& tap) {
  Promises promises(setup);
  Outcome outcome;
  for (std::optional<Setup> next = setup; next && outcome.failure.empty();) {
    const Setup current = std::move(*next);
    promises.judge().forget_ids();
    next = Run(current, promises, outcome, keeps_log, tap).run();
  }
  return outcome;
}

}  // namespace paceline::sim::lockstep
