#include "paceline/sim/driver.h"

#include <algorithm>
#include <bit>
#include <cmath>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::sim {
namespace {

constexpr std::uint64_t kTellEvery = 256;  // events
// An unchecked run may be long and have thousands of workers, whose statistics are large.
constexpr Duration kStatsRarely = std::chrono::seconds(60);

}  // namespace

Driver::Driver(Scenario& scenario, const cluster::Options& agents, const SimOptions& options,
               bool is_checked, SimResult& result)
    : scenario_(scenario),
      options_(options),
      is_checked_(is_checked),
      result_(result),
      rng_(Rng(scenario.seed).stream("cluster")),
      topology_(world_, scenario_),
      network_(world_, *this, topology_, scenario_),
      hosts_(world_, scenario_, agents, topology_, network_, *this) {}

bool Driver::run_events() {
  std::optional<Time> cut;
  while (result_.failure.empty() && result_.endless.empty() && !world_.is_empty() && !is_over()) {
    if (!cut && scenario_.stop_at && stats_ != nullptr && stats_->training)
      cut = stats_->started + *scenario_.stop_at;
    if (cut && !ended_ && world_.next() > *cut) {
      world_.stop_at(*cut);
      return false;
    }
    if (world_.next() > scenario_.limit) {
      give_up(cat("the run has not ended after ", fixed(to_seconds(scenario_.limit), 0),
                  " s of virtual time"));
      break;
    }
    world_.run_next();
    if (hosts_.end()) take_end();
    after_event();
    if (options_.progress && result_.events % kTellEvery == 0) options_.progress(share_done());
  }
  return true;
}

void Driver::take_end() {
  result_.exit_code = to_int(hosts_.end()->how.exit_code);
  if (!hosts_.end()->how.why.empty()) result_.why = hosts_.end()->how.why;
  if (ended_) return;
  ended_ = world_.now();
  if (!has_timetable()) return;
  // A worker that has missed the end of the run would wait for ever.
  world_.plan(world_.now() + std::chrono::seconds(2), [this] {
    for (Pid pid = 0; pid < states_.size(); ++pid) {
      if (is_alive(pid) && node_of(pid).role == Role::Worker) kill(pid, "the run has ended");
    }
  });
}

void Driver::give_up(const std::string& why) {
  if (is_checked_) return fail(cat("invariant 5: ", why));
  result_.endless = why;
}

double Driver::share_done() const {
  if (stats_ == nullptr) return 0;
  if (scenario_.stop_at) {
    return std::clamp(to_seconds(world_.now() - stats_->started) / to_seconds(*scenario_.stop_at),
                      0.0, 1.0);
  }
  return static_cast<double>(stats_->samples.applied) /
         static_cast<double>(std::max<std::uint64_t>(stats_->samples.budget, 1));
}

void Driver::sum_up(core::RunStats stats) {
  for (std::uint64_t* bytes : {&stats.bytes.pushed, &stats.bytes.pulled, &stats.bytes.plain}) {
    *bytes = static_cast<std::uint64_t>(
        std::llround(static_cast<double>(*bytes) * scenario_.payload_scale));
  }
  result_.stats = std::move(stats);
  result_.ended = world_.now();
  result_.link_breaks = network_.breaks();
  result_.lost_messages = network_.lost();
}

// ---- processes ----

std::optional<Pid> Driver::spawn(Site site, const cluster::Spawn& spawn) {
  const NodeId node = spawn.node;
  if (node.role != Role::Worker || !has_timetable()) return start_child(site, spawn);
  const std::vector<Duration>& times = scenario_.start_at;
  schedule(node, site, (node.index < times.size() ? times[node.index] : Duration{}) + boot_time());
  return std::nullopt;
}

Pid Driver::start(ProcessState& process, NodeId node, Site site) {
  const auto pid = static_cast<Pid>(states_.size());
  process.node = node;
  states_.push_back(&process);
  network_.process_started(pid, node, site);
  log(pid, "starts");
  deliver(pid, core::Started{});
  return pid;
}

// A host that was cut off may start a coordinator that the run has replaced already.
bool Driver::adopt_coordinator(Pid pid, std::uint64_t term, const core::RunStats& stats,
                               Duration every) {
  hosts_.watch(pid, stats, is_checked_ ? every : kStatsRarely);
  if (term < term_) return false;
  term_ = term;
  coordinator_pid_ = pid;
  stats_ = &stats;
  // A new coordinator would otherwise wait for workers that never return.
  for (const auto& [worker, starts] : scheduled_) {
    if (starts == 0 && topology_.processes_at(worker).empty())
      report_death(worker, 0, "it has ended before", false);
  }
  return true;
}

void Driver::end_process(Pid pid, int exit_code, const std::string& why, bool returns) {
  ProcessState& process = *states_[pid];
  process.is_alive = false;
  process.deferred.clear();
  result_.ends.push_back({process.node, pid + 1, exit_code, why, world_.now()});
  on_end(pid, result_.ends.back());
  log(pid, cat("ends with ", exit_code, ": ", why));
  hosts_.ended(pid, exit_code, why);
  if (scheduled_.contains(process.node)) report_death(process.node, exit_code, why, returns);
  network_.process_ended(pid);
}

void Driver::pause(Pid pid, Duration length) {
  states_[pid]->paused_until = std::max(states_[pid]->paused_until, world_.now() + length);
  log(pid, cat("is paused for ", fixed(to_seconds(length), 3), " s"));
}

void Driver::plan_departures(const core::StopRequested& request) {
  for (const Departure& departure : scenario_.departures) {
    world_.plan(departure.at, [this, &departure, request] {
      const std::vector<Pid> processes = topology_.processes_at(departure.node);
      if (!ended_ && !processes.empty()) depart(processes.back(), departure, request);
    });
  }
}

void Driver::depart(Pid pid, const Departure& departure, const core::StopRequested& request) {
  if (departure.dies) {
    end_process(pid, -9, "killed by signal 9 (SIGKILL)", departure.restart_after.has_value());
  } else {
    deliver(pid, request);
  }
  if (departure.restart_after && scheduled_.contains(departure.node))
    schedule(departure.node, topology_.site_of(pid), kDeathNoticed + *departure.restart_after);
}

void Driver::schedule(NodeId worker, Site site, Duration after) {
  ++scheduled_[worker];
  world_.plan(world_.now() + after, [this, worker, site] {
    --scheduled_[worker];
    if (!ended_) start_scheduled(worker, site);
  });
}

void Driver::report_death(NodeId worker, int exit_code, const std::string& why, bool returns) {
  if (!scenario_.reports_deaths) return;
  const core::ProcessDied died{worker, std::max(exit_code, 0), std::max(-exit_code, 0), why,
                               returns};
  world_.plan(world_.now() + kDeathNoticed, [this, died] { deliver(coordinator_pid_, died); });
}

// ---- inputs ----

// The input gets an event of its own, so the process first finishes its current step.
void Driver::deliver(Pid pid, core::Input input) {
  world_.plan(world_.now(),
              [this, pid, input = std::move(input)]() mutable { take_in(pid, input); });
}

void Driver::take_in(Pid pid, core::Input& input) {
  if (is_ready(pid)) return perform(pid, input);
  defer(pid, [this, pid, later = std::move(input)] { perform(pid, later); });
}

void Driver::when_awake(Pid pid, Time at, std::function<void()> action) {
  world_.plan(std::max(at, world_.now()), [this, pid, action = std::move(action)]() mutable {
    if (is_ready(pid)) return action();
    defer(pid, std::move(action));
  });
}

void Driver::defer(Pid pid, std::function<void()> action) {
  if (!is_alive(pid)) return;
  states_[pid]->deferred.push_back(std::move(action));
  plan_wake(pid);
}

// Each wake runs the oldest action. So the actions keep their order even if the pause grows.
void Driver::plan_wake(Pid pid) {
  world_.plan(std::max(states_[pid]->paused_until, world_.now()), [this, pid] {
    if (!is_alive(pid)) return;
    if (!answers(pid)) return plan_wake(pid);
    const std::function<void()> action = std::move(states_[pid]->deferred.front());
    states_[pid]->deferred.pop_front();
    action();
  });
}

// ---- outputs ----

void Driver::carry_out_all(Pid pid, core::Outputs& outputs) {
  for (core::Output& output : outputs) {
    if (!is_alive(pid) || !result_.failure.empty()) return;
    on_output(pid, output);
    if (auto* send = std::get_if<core::Send>(&output)) {
      network_.send(pid, *send);
    } else if (const auto* connect = std::get_if<core::Connect>(&output)) {
      network_.connect(pid, connect->node);
    } else if (const auto* disconnect = std::get_if<core::Disconnect>(&output)) {
      network_.disconnect(pid, disconnect->node);
    } else if (const auto* timer = std::get_if<core::SetTimer>(&output)) {
      set_timer(pid, *timer);
    } else if (const auto* line = std::get_if<core::Log>(&output)) {
      log(pid, line->text);
    }
  }
}

void Driver::carry_out_after(Pid pid, Duration length, core::Outputs outputs) {
  states_[pid]->paused_until = world_.now() + length;
  states_[pid]->deferred.emplace_front(
      [this, pid, later = std::move(outputs)]() mutable { carry_out_all(pid, later); });
  plan_wake(pid);
}

// The event captures 16 bytes, which std::function stores without an allocation.
void Driver::set_timer(Pid pid, const core::SetTimer& timer) {
  const auto id = static_cast<std::uint32_t>(timer.id);
  constexpr auto kIds = static_cast<std::uint32_t>(std::bit_ceil(core::kTimers));
  const std::uint32_t ticket = (states_[pid]->timers.at(id) += kIds) + id;
  world_.plan(std::max(timer.at, world_.now()), [this, pid, ticket] {
    const auto fire = [this, pid, ticket] {
      const std::uint32_t which = ticket % kIds;
      if (states_[pid]->timers[which] + which != ticket) return;  // The timer was set again.
      perform(pid, core::TimerFired{static_cast<core::TimerId>(which)});
    };
    if (is_ready(pid)) return fire();
    defer(pid, fire);
  });
}

void Driver::fail(const std::string& what) {
  if (what.empty() || !result_.failure.empty()) return;
  result_.failure = cat(what, " (at ", fixed(to_seconds(world_.now()), 6), " s)");
}

void Driver::log(Pid pid, const std::string& text) {
  if (!options_.keep_log) return;
  note(topology_.site_of(pid), cat(to_string(node_of(pid)), "/", pid + 1, ": ", text));
}

void Driver::note(Site site, const std::string& text) {
  if (!options_.keep_log) return;
  result_.log.push_back(cat(fixed(to_seconds(world_.now()), 6), " ", key_of(site), " ", text));
}

}  // namespace paceline::sim
