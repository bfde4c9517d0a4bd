#include "paceline/cluster/workers.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::cluster {
namespace {

using ProcessState = WorkerReport::State;

// Returns true if somebody has told the process to leave.
bool has_left(const Child& child) { return child.ended->exit_code == to_int(ExitCode::Terminated); }

bool must_start_anew(const Child& child) { return child.refusal && !child.refusal->is_for_good; }

RunEnd end_of_healthy_script(const Child& child) {
  const bool has_done_main_work = child.acts_as_main && child.count != LoopCount::Wrong;
  return has_done_main_work ? RunEnd{ExitCode::Ok, "the script has ended"}
                            : end_without_main_script();
}

std::string with_exception(std::string text, const Child& child) {
  if (child.exception) text += cat(": ", child.exception->why);
  return text.substr(0, kMaxReportText);
}

// The next process has not run the iterations of the dead one. Its count is still right if the run
// goes back to its first step. That is likely after a lack of memory, so the script must tell.
LoopCount count_after(const Child& dead, LoopCount count) {
  if (must_start_anew(dead) || dead.out_of_memory.value_or(0) > 0) return LoopCount::Unknown;
  return count == LoopCount::Unknown ? count : LoopCount::Wrong;
}

// The coordinator learns the model's size from the first script that reaches its loop.
bool knows_model(const ClusterMap& map) { return map.parameter_count > 0 || map.max_shards > 0; }

// A job scheduler may start several hosts on one machine.
std::uint32_t workers_on_machine(const ClusterMap& map, const Host& own) {
  std::uint32_t count = 0;
  for (const Host& host : map.hosts) {
    if (host.offer.name == own.offer.name && host.presence == Presence::Active)
      count += host.offer.workers;
  }
  return count;
}

}  // namespace

RunEnd end_without_main_script() {
  return {ExitCode::Failed, "the main worker was lost after the last step"};
}

void Workers::match(const ClusterMap& map, bool leads, bool may_start) {
  const Host* const host = map.find(parts_.self);
  if (host == nullptr) return;
  if (script_end_ && script_end_->node.index != map.main_worker) script_end_.reset();
  may_start = may_start && !map.stopping;
  for (std::uint32_t local = 0; local < host->offer.workers; ++local) {
    const std::uint32_t rank = host->first_worker + local;
    const Spawn spawn{.node = worker_node({rank}),
                      .local = local,
                      .is_main = rank == map.main_worker,
                      .is_late = map.stage != Stage::New};
    keep(map, spawn, may_start);
  }
  if (leads && parts_.options.evaluates) return keep(map, {.node = kEvaluator}, may_start);
  parts_.children.dismiss(kEvaluator);
  slots_.erase(kEvaluator);
}

void Workers::keep(const ClusterMap& map, const Spawn& spawn, bool may_start) {
  const NodeId node = spawn.node;
  const Slot first_life{Restarts(parts_.options.restarts),
                        {.node = node, .state = ProcessState::Returns}};
  Slot& slot = slots_.try_emplace(node, first_life).first->second;
  if (Child* const child = parts_.children.find(node)) {
    listen(slot, *child);
    note_failure(map, slot, *child);
    if (child->ended) {
      on_exit(map, slot, *child, may_start);
      parts_.children.dismiss(node);
    } else if (std::exchange(child->is_main, spawn.is_main) != spawn.is_main) {
      child->acts_as_main = false;
      parts_.children.tell(node, core::MainChanged{spawn.is_main});
    }
  }
  if (slot.report.state != ProcessState::Returns || !may_start) return;
  if (!parts_.turn.has_come(slot.due) || !parts_.children.is_free(node)) return;
  // The leader first chooses a successor, or stops the run.
  if (spawn.is_main && slot.report.count == LoopCount::Wrong) return;
  if (!has_turn(map, spawn)) return;
  slot.report.state = ProcessState::Runs;
  slot.report.has_finished = false;
  parts_.children.spawn(spawn);
}

// Scripts may write caches and choose folders before their loop. With `main_first`, the main script
// does so alone. Other hosts wait for it too, because they may share its disk. If they do not, they
// need caches of their own, so each of them then starts one script before its others.
//
// The coordinator limits the wait for the main script to `start_timeout`.
bool Workers::has_turn(const ClusterMap& map, const Spawn& spawn) {
  if (!parts_.options.main_first || spawn.is_main || spawn.node.role != Role::Worker) return true;
  if (!knows_model(map)) {
    const bool is_main_elsewhere = map.host_of(worker_node({map.main_worker})) != parts_.self;
    if (is_main_elsewhere && !std::exchange(has_said_waiting_, true))
      parts_.turn.notify("waiting for the main worker to reach its loop (--main-first)");
    return false;
  }
  const auto is_preparing = [&](const auto& each) {
    const Child* const child = parts_.children.living(each.first);
    return each.first.role == Role::Worker && child != nullptr &&
           !parts_.turn.has_come(child->since + parts_.options.start_timeout);
  };
  return has_reached_loop_ || std::ranges::none_of(slots_, is_preparing);
}

void Workers::advise_main_first(const ClusterMap& map, const Child& child) {
  constexpr int kExceptionExitCode = 1;  // Python's code after an uncaught exception.
  if (!parts_.options.is_script || parts_.options.main_first || child.has_reached_loop) return;
  const bool has_known_cause = child.is_script_refused || child.stop || child.out_of_memory;
  if (child.ended->exit_code != kExceptionExitCode || has_known_cause) return;
  if (workers_on_machine(map, *map.find(parts_.self)) < 2) return;
  if (std::exchange(has_advised_, true)) return;
  parts_.turn.notify(
      "warning: the script failed before its training loop, while other workers ran on this "
      "machine. "
      "If they write the same files, such as a cache, add --main-first");
}

void Workers::listen(Slot& slot, const Child& child) {
  const NodeId node = slot.report.node;
  if (node.role != Role::Worker) return;
  has_reached_loop_ |= child.has_reached_loop;
  const Child* const coordinator = parts_.children.find(kCoordinator);
  if (coordinator != nullptr && coordinator->stats) {
    const std::vector<core::WorkerStats>& all = coordinator->stats->workers;
    slot.has_trained |= node.index < all.size() && all[node.index].steps > 0;
  }
  if (child.stop && child.stop->run_exit_code) {
    heard_end_ = {*child.stop->run_exit_code, child.stop->why};
  }
  if (child.count != LoopCount::Unknown) slot.report.count = child.count;
  slot.report.has_finished = child.has_finished;
  if (must_start_anew(child)) return;
  slot.is_refused |= child.refusal.has_value();
  // A worker that has left the run cannot say ScriptEnded any more.
  const bool has_ended = child.script_end || (child.has_finished && child.stop);
  if (!is_main_script(child) || !has_ended || child.out_of_memory || child.refusal) return;
  const ExitCode code = child.script_end.value_or(ExitCode::Ok);
  script_end_ = {node, code == ExitCode::Ok
                           ? end_of_healthy_script(child)
                           : RunEnd{code, with_exception("the script has failed", child)}};
}

// Beside the main script, a script has the same files and packages. So it is at fault itself if its
// first process cannot start. A script that has joined the run agrees with the main one on any
// host. Another exception stops the run only if the main script raises it too.
void Workers::note_failure(const ClusterMap& map, const Slot& slot, const Child& child) {
  using Kind = ScriptRaised::Kind;
  // A resumed run may refuse a script because of the checkpoint, which the main script meets too.
  const bool is_first_start = map.stage == Stage::New && !parts_.options.is_resumed;
  const bool is_refused = child.refusal && child.refusal->is_for_good && is_first_start;
  if (!parts_.options.is_script || child.is_main || !(child.exception || is_refused)) return;
  // A shell script may go on after one of its programs has failed.
  const bool is_at_start = !is_refused && child.exception->kind == Kind::AtStart;
  if (is_at_start && (!child.ended || child.has_ended_well())) return;
  ScriptFailure failure{slot.report.node, is_refused ? child.refusal->why : child.exception->why};
  failure.why = failure.why.substr(0, kMaxReportText);
  const auto is_same = [&](const ScriptFailure& known) {
    return known.node == failure.node && (known.is_own_fault || known.why == failure.why);
  };
  if (std::ranges::any_of(script_failures_, is_same)) return;
  if (is_refused || is_at_start) {
    failure.is_own_fault =
        slot.report.deaths == 0 && map.host_of(worker_node({map.main_worker})) == parts_.self;
  } else {
    failure.is_own_fault = child.exception->kind == Kind::Refusal && !child.refusal;
  }
  if (script_failures_.size() < kMaxScriptFailures) {
    script_failures_.push_back(std::move(failure));
  } else if (failure.is_own_fault) {
    script_failures_.back() = std::move(failure);
  }
}

// Decides what follows from the end of a process.
void Workers::on_exit(const ClusterMap& map, Slot& slot, const Child& child, bool may_start) {
  const bool is_in_order = (child.has_ended_well() && !must_start_anew(child)) || has_left(child);
  const std::optional<Time> due =
      is_in_order || !may_start ? std::nullopt : restart_time(slot, child);
  slot.due = due.value_or(Time{});
  slot.report.state = due ? ProcessState::Returns : ProcessState::Gone;
  const bool has_thrown = child.script_end.value_or(ExitCode::Ok) != ExitCode::Ok;
  slot.has_done_well = child.has_ended_well() ||
                       (child.stop && child.stop->exit_code == ExitCode::Ok && !has_thrown);
  if (may_start) advise_main_first(map, child);
  if (is_main_script(child) && ends_the_run(map, slot, child)) return;

  const bool has_outlived_run = child.holds_partitions && !may_start && !has_left(child);
  if (has_outlived_run && child.ended->signal == 0 && !child.has_ended_well()) {
    holder_failure_ = with_exception(cat("the script of ", to_string(slot.report.node),
                                         " has failed with exit code ", child.ended->exit_code),
                                     child);
  }

  ++slot.report.deaths;
  slot.report.count = count_after(child, slot.report.count);
  slot.report.last = death_of(*child.ended);
  // Leaving on request is not a failure, and the run has said why it refuses a worker.
  const bool is_refused = child.refusal || child.is_script_refused;
  if (has_left(child) || is_refused) slot.report.last.exit_code = 0;
  slot.report.out_of_memory = child.out_of_memory;
  slot.report.device_failure = child.device_failure;
  if (child.has_ended_well() || is_refused || !may_start) return;
  const std::string name = to_string(slot.report.node);
  const char* const outlook = due                    ? "; restarting it"
                              : child.device_failure ? "; it stays out of the run"
                                                     : "";
  if (has_left(child)) return parts_.turn.notify(cat(name, " has left: it was told to"));
  parts_.turn.notify(cat(name, " is lost: ", child.ended->cause, outlook),
                     core::topic_of(core::Topic::Kind::Lost, slot.report.node));
}

// Returns false if the others should go on without the main script's process.
bool Workers::ends_the_run(const ClusterMap& map, const Slot& slot, const Child& child) {
  RunEnd end{ExitCode::Failed, {}};
  if (child.refusal) {
    if (map.stage != Stage::New || must_start_anew(child)) return false;
    end.why = cat("the run has refused the script: ", child.refusal->why);
  } else if (child.has_ended_well() && !child.script_end && map.stage == Stage::New &&
             !parts_.options.is_resumed) {  // A resumed script may have no steps left.
    end.why =
        "the script did not train through Paceline: does it reach its training? A plain loop must "
        "use the loader of paceline.prepare(model, optimizer, loader)";
  } else if (child.has_ended_well()) {
    end = end_of_healthy_script(child);
  } else if (slot.report.state == ProcessState::Gone && child.ended->signal == 0 &&
             !has_left(child) && !child.device_failure) {
    end.why =
        with_exception(cat("the script has failed with exit code ", child.ended->exit_code), child);
    if (child.script_end == ExitCode::Ok || child.has_finished) late_failure_ = end.why;
  } else {
    return false;
  }
  if (!script_end_) script_end_ = {slot.report.node, std::move(end)};
  return true;
}

// A worker that has never trained would fail again, unless somebody has killed it. The main script
// does not restart after an exception of its own, because the user should see it.
std::optional<Time> Workers::restart_time(Slot& slot, const Child& child) const {
  if (must_start_anew(child)) return parts_.turn.now;
  if (child.refusal) return std::nullopt;
  if (child.device_failure) return slot.restarts.after_device_failure(parts_.turn.now);
  int signal = child.ended->signal;
  if (child.out_of_memory.value_or(0) > 0) {
    // Count it as a kill, which has the larger restart budget, because the next process takes fewer
    // samples.
    signal = kSigKill;
  } else if (slot.report.node.role == Role::Worker) {
    // Only a host that has had the coordinator from the start knows who has trained.
    const bool knows = parts_.self == kFirstHost && parts_.children.find(kCoordinator) != nullptr;
    const bool has_joined = child.script_end || child.out_of_memory || !parts_.options.is_script;
    const bool has_trained = slot.has_trained || (!knows && has_joined);
    if (signal == 0 && (!has_trained || is_main_script(child))) return std::nullopt;
    // A worker that is killed before its first step may never fit into memory. So count that as a
    // crash, which has the smaller restart budget.
    if (knows && !has_trained) signal = 0;
  }
  return slot.restarts.after_death(parts_.turn.now, signal);
}

void Workers::add_to(HostReport& report) const {
  for (const auto& [node, slot] : slots_) {
    const WorkerReport& own = slot.report;
    const bool has_news = own.deaths > 0 || own.state == ProcessState::Gone ||
                          own.count != LoopCount::Unknown || own.has_finished;
    if (has_news) report.workers.push_back(own);
  }
  report.script_failures = script_failures_;
  if (script_end_) report.script_end = script_end_->end;
}

void Workers::start_anew() {
  for (auto& [node, slot] : slots_) {
    parts_.children.dismiss(node);
    if (!slot.is_refused) slot.report.state = ProcessState::Returns;
    slot.report.count = LoopCount::Unknown;
  }
  script_end_.reset();
  late_failure_.reset();
  holder_failure_.reset();
  heard_end_.reset();
}

void Workers::tell_all(const Command& command) {
  for (const auto& [node, slot] : slots_) {
    if (node.role == Role::Worker) parts_.children.tell(node, command);
  }
}

// The oldest process is the least likely to be still starting, and so to have no model.
void Workers::save_cache() {
  std::optional<std::pair<Time, NodeId>> oldest;
  for (const auto& [node, slot] : slots_) {
    const Child* const child = parts_.children.living(node);
    if (node.role != Role::Worker || child == nullptr || child->stop) continue;
    if (!oldest || child->since < oldest->first) oldest = {child->since, node};
  }
  if (oldest) parts_.children.tell(oldest->second, core::SaveNow{});
}

bool Workers::have_stopped() const {
  return std::ranges::none_of(slots_, [&](const auto& each) {
    const Child* const child = parts_.children.living(each.first);
    return each.first.role == Role::Worker && child != nullptr && !child->stop;
  });
}

std::optional<ExitCode> Workers::outcome() const {
  std::optional<ExitCode> code;
  bool is_refused = false;
  for (const auto& [node, slot] : slots_) {
    if (node.role != Role::Worker) continue;
    if (slot.report.state != ProcessState::Gone) return std::nullopt;
    is_refused |= slot.is_refused;
    if (code != ExitCode::Ok) code = slot.has_done_well ? ExitCode::Ok : ExitCode::Failed;
  }
  return is_refused ? ExitCode::Failed : code;
}

const Child* Workers::main_script() const {
  for (const auto& [node, slot] : slots_) {
    const Child* const child = parts_.children.living(node);
    if (child != nullptr && is_main_script(*child)) return child;
  }
  return nullptr;
}

std::vector<const Child*> Workers::partition_holders() const {
  std::vector<const Child*> holders;
  for (const auto& [node, slot] : slots_) {
    const Child* const child = parts_.children.living(node);
    if (child != nullptr && child->holds_partitions && !child->is_main) holders.push_back(child);
  }
  return holders;
}

}  // namespace paceline::cluster
