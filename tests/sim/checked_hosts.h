#pragma once

#include <functional>
#include <map>
#include <optional>
#include <string>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/cluster/main_worker.h"
#include "paceline/protocol/codec.h"
#include "paceline/sim/driver.h"
#include "tests/sim/host_faults.h"
#include "tests/sim/loop_counter.h"
#include "tests/sim/rollback_checker.h"

namespace paceline::sim {

// Python's exit code after an exception, however its worker has ended.
inline constexpr int kExceptionExitCode = 1;

// Adds the faults of whole hosts and their checkers to the Driver of either engine. Each message
// passes the codec, as on a real link.
template <typename Engine>
class CheckedHosts : public Engine {
 protected:
  // The scenario outlives this object. The other arguments go to the engine.
  template <typename... Arguments>
  explicit CheckedHosts(const TestScenario& scenario, Arguments&&... arguments)
      : Engine(std::forward<Arguments>(arguments)...),
        host_checker_(this->world_, scenario, this->topology_),
        host_faults_(this->world_, scenario, this->topology_, this->hosts_, *this, host_checker_),
        rollback_checker_(this->world_, scenario, this->hosts_) {
    host_faults_.on_reboot = std::bind_front(&RollbackChecker::see_reboot, &rollback_checker_);
  }

  void perform(Pid pid, const core::Input& input) override {
    if (const auto* main = std::get_if<core::MainChanged>(&input))
      counters_[pid].set_main(main->is_main);
    Engine::perform(pid, input);
    if (pid == this->coordinator_pid_ && !host_checker_.is_forked())
      this->fail(rollback_checker_.see(this->topology_.site_of(pid), *this->newest_stats()));
  }

  std::optional<Pid> spawn(Site site, const cluster::Spawn& child) override {
    const std::optional<Pid> pid = Engine::spawn(site, child);
    if (pid) this->fail(host_checker_.see_start(*pid, child));
    return pid;
  }

  void on_agent_kill(Pid pid) override { killed_by_agent_ = pid; }

  // A script may start again after a crash or an exception, because the run cannot prevent those.
  // A kill by its agent is the run's own decision, and excuses nothing.
  void on_end(Pid pid, const ProcessEnd& end) override {
    Engine::on_end(pid, end);
    const bool is_abrupt = end.exit_code < 0 || end.exit_code == kExceptionExitCode;
    if (end.exit_code != 0 && end.node == worker_node({0})) host_checker_.see_lost_main();
    host_checker_.see_end(pid, is_abrupt && pid != killed_by_agent_, end.why);
  }

  void on_output(Pid pid, core::Output& output) override {
    Engine::on_output(pid, output);
    const auto* const line = std::get_if<core::Log>(&output);
    if (line != nullptr && line->level == core::Level::Warning)
      rollback_checker_.see_warning(line->text);
    auto* const send = std::get_if<core::Send>(&output);
    if (send == nullptr) return;
    this->fail(host_checker_.see_send(pid, send->message));
    encode_and_decode(*send);
  }

  void encode_and_decode(core::Send& send) {
    const std::string head = protocol::encode(send.message);
    auto message = protocol::decode(protocol::type_of(send.message),
                                    std::as_bytes(std::span(head.data(), head.size())));
    if (!message) return this->fail(cat("a message does not decode: ", to_string(message.error())));
    send.message = std::move(*message);
  }

  void on_agent_step(Site site) override {
    this->fail(host_checker_.see_map(site, this->hosts_.map(site)));
    this->result_.is_forked = host_checker_.is_forked();
    if (this->hosts_.map(site).stopping == stop_without_count_) check_stop_without_count();
  }

  void count_iterations(Pid pid, const cluster::Spawn& spawn) {
    counters_[pid] = {
        spawn, [this, pid](cluster::Event event) { this->hosts_.say(pid, std::move(event)); }};
  }

  void check_stop_without_count() {
    if (std::exchange(has_lost_count_, true) || host_checker_.is_forked()) return;
    if (!host_checker_.has_lost_main())
      this->fail("invariant 22: the run stops for a main worker that it has not lost");
    for (const auto& [pid, counter] : counters_) {
      const bool is_able =
          this->is_alive(pid) && host_checker_.is_healthy(this->topology_.site_of(pid));
      if (is_able && counter.is_right()) {
        this->fail(cat("invariant 22: the run stops, although ", to_string(this->node_of(pid)),
                       " has run each iteration"));
      }
    }
  }

  void on_agent_exit(Site site) override { host_faults_.see_exit(site); }

  // An agent ends a run whose coordinator or server dies before the first step, because the next
  // one would fail too. So a fault that kills such a process waits.
  bool is_too_early_to_kill(Pid pid) const {
    const Role role = this->node_of(pid).role;
    return (role == Role::Coordinator || role == Role::Server) &&
           this->hosts_.map(this->topology_.site_of(pid)).stage == cluster::Stage::New;
  }

  // Pauses, stops or kills the process. A Stop delivers `request`.
  void hit(Pid pid, const Fault& fault, const core::StopRequested& request = {}) {
    if (fault.kind == Fault::Kind::Pause) return this->pause(pid, fault.length);
    const bool dies = fault.kind != Fault::Kind::Stop;
    this->depart(pid, {fault.node, fault.at, dies, fault.restart_after}, request);
  }

  HostChecker host_checker_;
  HostFaults host_faults_;
  RollbackChecker rollback_checker_;
  std::map<Pid, LoopCounter> counters_;
  bool has_lost_count_ = false;  // The run stops, because no script can succeed the main one.

 private:
  const cluster::RunEnd stop_without_count_ = cluster::end_without_count();
  std::optional<Pid> killed_by_agent_;  // The latest one.
};

}  // namespace paceline::sim
