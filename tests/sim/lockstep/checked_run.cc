#include "tests/sim/checked_run.h"

#include <algorithm>
#include <map>
#include <memory>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/sim/lockstep/run.h"
#include "tests/sim/checked_hosts.h"
#include "tests/sim/lockstep/invariants.h"
#include "tests/sim/lockstep/test_script.h"

namespace paceline::sim::lockstep {
namespace {

using paceline::lockstep::count_of;

constexpr Duration kStuck = std::chrono::seconds(200);  // Longest time in which no step ends.
constexpr Duration kHung = std::chrono::minutes(20);    // Extra time if a script hangs.
constexpr Duration kAllReduce = std::chrono::milliseconds(2);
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

// A Run whose agents start TestScripts, and which shows its progress to the Invariants.
class CheckedRun final : CheckedHosts<Run>, TestScript::Listener {
 public:
  // The run adds to the outcome. All arguments outlive it. Without a `checker`, it checks only the
  // hosts.
  CheckedRun(const Setup& setup, Workload& workload, const SimOptions& options, Learner& learner,
             Invariants* checker, Outcome& outcome)
      : CheckedHosts(setup.cluster, workload, options, learner, checker != nullptr, outcome),
        setup_(setup),
        checker_(checker),
        outcome_(outcome) {
    outcome_.steps.resize(scenario_.speeds.size());
  }

  // Returns the setup with which somebody resumes the run, if a fault asks for that.
  std::optional<Setup> run_checked() {
    hosts_.begin();
    host_faults_.plan();
    for (const Fault& fault : setup_.cluster.faults) world_.plan(fault.at, [&] { inject(fault); });
    const std::optional<Hosts::End> end = run_to_end();
    if (!end) return std::nullopt;
    outcome_.saved = saved_[end->site];
    if (checker_ == nullptr) return std::nullopt;
    if (host_checker_.may_end_early() || has_lost_count_ || is_main_lost_too_late())
      checker_->allow_failure();
    if (end->how.exit_code == ExitCode::Ok && !has_main_finished_ && setup_.run.budget == 0)
      fail("invariant 10: the run ends well, but no script has reached its end as the main one");
    checker_->see_result_killed(killed_result());
    fail(checker_->check_end(outcome_, cause_of(*end)));
    if (end->how.exit_code != ExitCode::Interrupted || !resumes_) return std::nullopt;
    return resumed(hosts_.disk(end->site).best());
  }

 private:
  struct Record {
    TestScript* script = nullptr;
    bool is_main = false;
    bool has_changed_role = false;
    bool is_promoted_late = false;  // It has become the main script after its end.
    bool has_thrown = false;
    bool is_interrupted = false;
    bool is_killed = false;  // by a fault
    bool is_told_to_leave = false;
    std::optional<std::uint64_t> loop_step = {};  // The main loop's next step, if it is known.
  };

  // A host that has missed the end, or has lost its majority, waits for the others.
  void after_event() override {
    if (checker_ == nullptr) return;
    Duration limit = checker_->has_hung() ? kStuck + kHung : kStuck;
    if (hosts_.end() || host_checker_.has_lost_majority())
      limit += scenario_.agent.minority_timeout;
    // The main script may validate twice in a row.
    limit += from_seconds(2 * setup_.program.effort.evaluation *
                          to_seconds(mean_of(scenario_.speeds[0].step)));
    if (world_.now() - std::max(progressed_, calm_from_) > limit)
      fail("invariant 5: the run is stuck");
    if (outcome_.events > kEndless) fail("invariant 5: the run does not end");
  }

  // The agents pass on only an exit code and a text, so the cause comes from the coordinator
  // itself.
  core::StopCause cause_of(const Hosts::End& end) const {
    const bool both_fail =
        stop_ && stop_->exit_code == ExitCode::Failed && end.how.exit_code == ExitCode::Failed;
    return both_fail ? stop_->cause : core::StopCause::Other;
  }

  // Other scripts have ended, and cannot do the main script's last work any more. The coordinator
  // has not failed for another reason.
  bool is_main_lost_too_late() const {
    const auto has_ended = [](const Record& each) {
      return each.script != nullptr && each.script->has_ended() && !each.has_thrown;
    };
    if (!stop_ || std::ranges::none_of(records_, has_ended)) return false;
    if (stop_->why.starts_with("the main worker does not answer"))
      return host_checker_.has_lost_main() || may_silence_main();
    return host_checker_.has_lost_main() &&
           (stop_->exit_code == ExitCode::Ok || stop_->cause == core::StopCause::Requested);
  }

  bool may_silence_main() const {
    const TestScenario& cluster = setup_.cluster;
    const NodeId main = worker_node({0});
    return std::ranges::count(cluster.cuts, main, &Cut::from) > 0 ||
           std::ranges::count(cluster.faults, main, &Fault::node) > 0 ||
           !cluster.host_cuts.empty() || !cluster.host_faults.empty();
  }

  // Returns the positions of a last model that only killed scripts had, or 0.
  std::uint64_t killed_result() const {
    std::uint64_t killed = 0;
    std::uint64_t spared = 0;
    bool has_main_ended = false;
    for (const Record& each : records_) {
      if (!each.script) continue;
      has_main_ended |= each.is_main && each.script->has_ended();
      if (each.is_told_to_leave && !each.is_killed) continue;  // The run cannot keep it.
      std::uint64_t& max_trained = each.is_killed ? killed : spared;
      max_trained =
          std::max(max_trained, count_of(each.script->worker().script().position.trained));
    }
    return has_main_ended && killed > spared ? killed : 0;
  }

  // The faults that are still to come hit the next run.
  Setup resumed(std::shared_ptr<const core::Checkpoint> checkpoint) const {
    Setup next = setup_;
    next.run.history.resume = std::move(checkpoint);
    TestScenario& cluster = next.cluster;
    std::erase_if(cluster.faults, [&](const Fault& fault) { return fault.at <= world_.now(); });
    for (Fault& fault : cluster.faults) fault.at -= world_.now();
    for (HostSpec& host : cluster.hosts) host.joins = {};
    return next;
  }

  // ---- the children of the agents

  bool has_timetable() const override { return false; }

  Pid start_child(Site site, const cluster::Spawn& spawn) override {
    Record& record = records_.emplace_back();
    if (spawn.node == kCoordinator) stop_.reset();
    if (spawn.node.role != Role::Worker) return Run::start_child(site, spawn);
    const Pid pid = start(processes_.emplace_back(), spawn.node, site);
    const std::uint32_t rank = spawn.node.index;
    auto script =
        std::make_unique<TestScript>(setup_, WorkerId{rank}, pid + 1, clock_of(spawn.node),
                                     learner_, static_cast<Listener&>(*this), pool_);
    record = {.script = script.get(), .is_main = spawn.is_main};
    processes_.back().script = std::move(script);
    // The user of a resumed loop has accepted its wrong count.
    if (setup_.program.may_count && !setup_.run.history.resume) count_iterations(pid, spawn);
    if (rank < scenario_.start_at.size()) pause(pid, scenario_.start_at[rank]);
    return pid;
  }

  void inject(const Fault& fault) {
    constexpr Duration kLater = std::chrono::milliseconds(30);
    const std::vector<Pid> victims = topology_.processes_at(fault.node);
    if (hosts_.end() || victims.empty()) return;
    const Pid pid = victims.back();
    if (fault.kind == Fault::Kind::Kill && is_too_early_to_kill(pid))
      return world_.plan(world_.now() + kLater, [this, &fault] { inject(fault); });
    calm_from_ = std::max(calm_from_, world_.now());
    log(pid, cat("fault ", static_cast<int>(fault.kind)));
    if (fault.kind == Fault::Kind::Stop && fault.node == kCoordinator)
      resumes_ = fault.restart_after.has_value();
    records_[pid].is_killed |= fault.kind == Fault::Kind::Kill;
    records_[pid].is_told_to_leave |= fault.kind == Fault::Kind::Stop;
    if (fault.kind == Fault::Kind::BreakLink) return network_.break_link(fault.node, fault.peer);
    if (fault.kind == Fault::Kind::Stop && fault.node == kCoordinator)
      return hosts_.signal(0, ExitCode::Interrupted, "Ctrl+C");
    hit(pid, fault, {.exit_code = ExitCode::Terminated, .why = "SIGTERM", .drains = true});
  }

  void interrupt(Pid pid, const protocol::Interrupt& order) {
    TestScript& script = *records_[pid].script;
    if (!script.hangs())
      return fail(cat("invariant 12: a healthy script is interrupted: ", order.why));
    if (!order.restarts || std::exchange(records_[pid].is_interrupted, true)) return;
    script.rescue();
    if (setup_.program.hang->gives_replica) return;
    when_awake(pid, world_.now() + kNoRescue, [this, pid] { kill(pid, "hung"); });
  }

  // ---- inputs and outputs

  void perform(Pid pid, const core::Input& input) override {
    if (records_[pid].script) see_input(pid, input);
    CheckedHosts::perform(pid, input);
  }

  void see_input(Pid pid, const core::Input& input) {
    Record& process = records_[pid];
    running_ = pid;
    if (checker_ && host_checker_.is_forked()) checker_->forget_ids();
    if (const auto* main = std::get_if<core::MainChanged>(&input)) {
      process.has_changed_role |= std::exchange(process.is_main, main->is_main) != main->is_main;
      process.is_promoted_late = process.script->has_ended();
      if (process.is_promoted_late) {
        ended(false);
      } else if (process.is_main) {
        hosts_.say(pid, cluster::ActsAsMain{});
      }
    }
    if (const auto* received = std::get_if<core::Received>(&input)) {
      const auto* order = std::get_if<protocol::Interrupt>(&received->message);
      if (order != nullptr) interrupt(pid, *order);
      // The HostChecker allows a restart after an exception. It must not cost the best replica.
      const auto* expelled = std::get_if<protocol::Expelled>(&received->message);
      if (checker_ && expelled != nullptr && expelled->incarnation > 0) {
        process.has_thrown |= count_of(process.script->worker().script().position.trained) <
                              std::max<std::uint64_t>(checker_->max_trained(), 1);
      }
    }
  }

  void on_output(Pid pid, core::Output& output) override {
    if (auto* send = std::get_if<core::Send>(&output)) on_send(pid, *send);
    if (const auto* save = std::get_if<core::Save>(&output)) return check_and_write(pid, *save);
    CheckedHosts::on_output(pid, output);
    const auto* line = std::get_if<core::Log>(&output);
    if (checker_ && line && line->text.starts_with(paceline::lockstep::MergeGuard::kRefusal))
      fail(cat("invariant 12: ", line->text));
  }

  void on_send(Pid pid, core::Send& send) {
    if (setup_.corrupt) setup_.corrupt(node_of(pid), send);
    auto* const ping = std::get_if<protocol::Ping>(&send.message);
    if (ping != nullptr && records_[pid].script)
      ping->activity = records_[pid].script->activity(world_.now());
    const auto* assign = std::get_if<protocol::Assign>(&send.message);
    if (checker_ && assign) fail(checker_->see(*assign));
    if (options_.keep_log && ping == nullptr &&
        !std::holds_alternative<protocol::Pong>(send.message))
      log(pid, cat("-> ", to_string(send.to), " ", text_of(send.message)));
  }

  void exit(Pid pid, const core::Stop& stop) override {
    if (records_[pid].is_interrupted) return kill(pid, "hung");
    if (pid == coordinator_pid_ && node_of(pid) == kCoordinator) stop_ = stop;
    hosts_.say(pid, stop);
    end_process(pid, records_[pid].has_thrown ? kExceptionExitCode : to_int(stop.exit_code),
                stop.why);
  }

  void check_and_write(Pid pid, const core::Save& save) {
    protocol::Position position;
    if (checker_) fail(checker_->see_save(save, Rng(outcome_.events).next(), position));
    write(pid, save, [this, pid, position] { saved_[topology_.site_of(pid)] = position; });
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
    // A straggler may end an old step after the run has made its last one.
    if (position.step >= last_step_) outcome_.seconds = to_seconds(progressed_ - first_step_);
    last_step_ = std::max(last_step_, position.step);
    outcome_.reached.resize(last_step_ + 1, progressed_);
    fail(checker_->see_step(position));
  }

  bool is_main() override { return records_[running_].is_main && !counters_[running_].is_wrong(); }

  bool must_wait(const paceline::lockstep::Assignment& assignment) override {
    counters_[running_].reach(assignment.step);
    return counters_[running_].must_wait();
  }

  void iterated(const paceline::lockstep::Assignment& assignment) override {
    if (is_main()) iterated_as_main(assignment);
    counters_[running_].iterate();
  }

  void iterated_as_main(const paceline::lockstep::Assignment& assignment) {
    if (assignment.is_extra && setup_.program.may_count)
      fail("invariant 22: the main loop runs an extra step");
    check_main_loop(assignment.step);
    records_[running_].loop_step = assignment.step + (assignment.is_extra ? 0 : 1);
  }

  // The first main script begins at step 0. A later one begins at any step, unless it counts.
  void check_main_loop(std::uint64_t step) {
    if (checker_ == nullptr || host_checker_.is_forked()) return;
    if (const LoopCounter& counter = counters_[running_]; counter.has_succeeded())
      return fail(checker_->see_main_loop(counter.iterations(), step));
    if (node_of(running_).index > 0 || records_[running_].has_changed_role) return;
    const bool is_first =
        !std::exchange(has_main_begun_, true) && !checker_->has_faults() && !setup_.program.fails;
    const std::uint64_t expected = records_[running_].loop_step.value_or(is_first ? 0 : step);
    fail(checker_->see_main_loop(expected, step));
  }

  // The run may go on without a script that it cannot reach, and later overwrite that script's
  // steps. It also goes back on purpose, to undo corrupt gradients, a spike, or a step that one
  // worker has skipped.
  void restored(const protocol::Position& before, const protocol::Position& now) override {
    if (checker_ == nullptr) return;
    const Program& program = setup_.program;
    const bool is_healthy = host_checker_.is_healthy(topology_.site_of(running_)) &&
                            processes_[running_].paused_until == Time{} && scenario_.cuts.empty();
    const bool is_valid = !program.garbage && program.spike_every == 0 && !program.skips_alone;
    if (!is_healthy || !is_valid || host_checker_.is_forked() || !before.is_exact) return;
    if (count_of(now.trained) >= count_of(before.trained)) return;
    fail(cat("invariant 3: a healthy script goes back from step ", before.step, " to ", now.step));
  }

  void returned(std::uint64_t epoch, const Model& model) override {
    if (checker_) fail(checker_->see_epoch(epoch, model));
  }

  // After a fault or an exception, the others may train past a sync point without the main script.
  void missed(const std::string& what) override {
    if (checker_ && !checker_->has_faults() && !setup_.program.fails)
      fail(cat("invariant 13: the main script cannot validate ", what));
  }

  void ended(bool has_failed) override {
    log(running_, has_failed ? "the script has failed" : "the script has ended");
    if (checker_ && has_failed) checker_->see_exception();
    records_[running_].has_thrown |= has_failed;
    if (!has_failed) {
      counters_[running_].reach(records_[running_].script->worker().script().position.step);
      hosts_.say(running_, cluster::ScriptFinished{});
    }
    if (!has_failed && !is_main()) return;
    if (!has_failed) check_main_loop(records_[running_].script->worker().script().position.step);
    has_main_finished_ |= !has_failed && !records_[running_].is_promoted_late;
    const cluster::ScriptEnded event{has_failed ? ExitCode::Failed : ExitCode::Ok};
    world_.plan(world_.now() + kDeathNoticed * static_cast<std::int64_t>(scenario_.seed % 2),
                [this, pid = running_, event] { hosts_.say(pid, event); });
  }

  void join(const protocol::Invitation& group, std::function<void()> on_formed) override {
    collectives_.join(group, world_.now(), [=, this, pid = running_](Time ready) {
      when_awake(pid, ready, [=, this] {
        on_formed();
        perform(pid, core::TimerFired{core::TimerId::Wake});
      });
    });
    outcome_.groups = collectives_.groups();
  }

  void all_reduce(const protocol::Invitation& group, double weight,
                  Collectives::Done done) override {
    const auto end = [=, this, pid = running_](const std::vector<double>& sum) {
      const Time begins = std::max(world_.now(), collectives_.ready_at(group.id));
      when_awake(pid, begins + kAllReduce, [=, this] {
        done(sum);
        perform(pid, core::TimerFired{core::TimerId::Wake});
      });
    };
    collectives_.all_reduce(group, records_[running_].script->worker().script().model(), weight,
                            end);
  }

  Judge* judge() override { return checker_ ? &checker_->judge() : nullptr; }
  bool may_hang() override { return checker_ && checker_->may_hang(); }

  void fail(const std::string& what) override { Driver::fail(what); }
  using Driver::note;
  void note(const std::string& text) override { log(running_, text); }

  const Setup& setup_;
  Invariants* checker_;
  Outcome& outcome_;
  Collectives collectives_{scenario_.seed, setup_.collective_faults, setup_.group_forming};
  std::deque<Record> records_;  // One for each process.
  Pid running_ = 0;             // The script that calls the Listener.
  std::map<Site, std::optional<protocol::Position>> saved_{{0, outcome_.saved}};
  std::optional<core::Stop> stop_;  // Last output of the newest coordinator.
  bool resumes_ = false;
  bool has_main_begun_ = false;
  bool has_main_finished_ = false;
  Time first_step_ = Time::max();
  std::uint64_t last_step_ = 0;
  Time progressed_{};
  Time calm_from_ = setup_.cluster.hosts_calm_from();
};

}  // namespace

Outcome run(const Setup& setup, const SimOptions& options) {
  Invariants checker(setup);
  Outcome outcome;
  for (std::optional<Setup> next = setup; next && outcome.failure.empty();) {
    const Setup current = std::move(*next);
    checker.forget_ids();
    Workload workload{current.cluster, current.run};
    next = CheckedRun(current, workload, options, checker.judge(), &checker, outcome).run_checked();
  }
  return outcome;
}

Outcome run(const Setup& setup, Learner& learner, const SimOptions& options) {
  Outcome outcome;
  Workload workload{setup.cluster, setup.run};
  CheckedRun(setup, workload, options, learner, nullptr, outcome).run_checked();
  return outcome;
}

}  // namespace paceline::sim::lockstep
