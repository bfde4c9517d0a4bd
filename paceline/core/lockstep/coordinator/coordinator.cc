#include "paceline/core/lockstep/coordinator/coordinator.h"

#include <algorithm>
#include <functional>
#include <utility>

#include <nlohmann/json.hpp>

#include "paceline/base/text.h"
#include "paceline/core/agreement.h"
#include "paceline/core/failures.h"
#include "paceline/core/lockstep/replica.h"
#include "paceline/protocol/codec.h"

namespace paceline::core::lockstep {
namespace {

constexpr Duration kTick = std::chrono::milliseconds(250);
// After a stop, the extra time for open rounds beyond their steps, and the time for the last
// replica.
constexpr Duration kLastRounds = std::chrono::seconds(5);
constexpr Duration kLastReplica = std::chrono::seconds(60);
// Time within which the running workers of other hosts find a new coordinator.
constexpr Duration kRegather = std::chrono::seconds(2);
constexpr const char* kResultLost =
    "the workers that had the last model were lost before they gave it";

RunStats first_stats(const RunHistory& history) {
  RunStats stats = history.before.value_or(RunStats{});
  stats.phase = Phase::Starting;
  stats.training = false;
  stats.model.saved.reset();
  if (!stats.split) {
    stats.split.emplace();
    if (history.resume) inherit_reasons(*history.resume, *stats.split);
  }
  if (history.term == 0 && history.resume) {
    stats.start = history.resume->start;
    stats.samples.before = stats.samples.applied = history.resume->samples;
  }
  return stats;
}

Status same_training(const protocol::Enroll& own, const protocol::Enroll& run) {
  const auto differs = [](std::string what) {
    return fail(Code::InvalidArgument, std::move(what),
                "start the same script with the same arguments and data on all machines");
  };
  if (Status agrees = check_agreement(own, run); !agrees) return agrees;
  if (own.units != run.units) {
    return differs(cat("its batches have ", own.units, " samples, the run's have ", run.units));
  }
  if (own.epoch_steps != run.epoch_steps) {
    return differs(
        cat("its epochs have ", own.epoch_steps, " steps, the run's have ", run.epoch_steps));
  }
  return {};
}

std::string why_deserted(const RunStats& stats, const Phases& phases) {
  std::string text = "no worker is left";
  if (phases.current().training > 0) text += " that can reach the script's current phase";
  if (stats.failures.empty() || stats.failures.back().node.role != Role::Worker) return text;
  return cat(text, "; ", to_string(stats.failures.back().node), ": ", stats.failures.back().text);
}

template <typename Message>
bool sends(const Output& output) {
  const auto* send = std::get_if<Send>(&output);
  return send != nullptr && std::holds_alternative<Message>(send->message);
}

void keep_for_later(Presence& held, const protocol::Message& message) {
  if (const auto* report = std::get_if<protocol::Report>(&message)) held.report = *report;
  if (std::holds_alternative<protocol::Goodbye>(message)) held.is_leaving = true;
  const auto* finding = std::get_if<protocol::Finding>(&message);
  if (finding != nullptr && held.findings.size() < kMaxFindings) held.findings.push_back(*finding);
}

bool is_on_purpose(const Stop& stop) {
  return stop.exit_code == ExitCode::Ok || stop.exit_code == ExitCode::Interrupted ||
         stop.exit_code == ExitCode::Terminated;
}

}  // namespace

Coordinator::Coordinator(Options options, BufferPool& pool)
    : options_(std::move(options)),
      pool_(pool),
      stats_(first_stats(options_.history)),
      members_({options_.machines, options_.workers}, options_.history.term, options_.timeouts,
               out_, stats_, pool) {}

Outputs Coordinator::step(Time now, const Input& input) {
  Outputs outputs;
  out_.begin(now, outputs);
  if (!is_finished_) std::visit([this](const auto& what) { on(what); }, input);
  // After a freeze the run first reads what has waited.
  if (!is_finished_ && !std::holds_alternative<LeaseRenewed>(input)) advance();
  stats_.now = now;
  // A Commit wakes a script, which may take this process's core. So its next round goes first.
  // An Abandon must not overtake a Commit.
  if (!is_finished_ && std::ranges::none_of(outputs, sends<protocol::Abandon>)) {
    std::stable_partition(outputs.begin(), outputs.end(), std::not_fn(sends<protocol::Commit>));
  }
  return outputs;
}

void Coordinator::on(const Started&) {
  began_ = recorded_ = out_.now();
  reminder_ = Reminder(began_, kUsualStart);
  out_.emit(SetTimer{TimerId::Tick, began_ + kTick});
}

// ---- workers ----

void Coordinator::on(const Received& received) {
  const NodeId from = received.from;
  if (std::holds_alternative<protocol::Ping>(received.message)) out_.send(from, protocol::Pong{});
  if (from.role != Role::Worker) return;
  const WorkerId worker{from.index};
  // Its host is lost, or the news of it has not come yet. The worker enrolls on each new link.
  if (!members_.machines().is_present(worker)) return out_.emit(Disconnect{from});
  members_.heard(worker);
  if (std::holds_alternative<protocol::Decisions>(received.message))
    return relay_decisions(worker, received.payload);
  const auto* script = std::get_if<protocol::Enroll>(&received.message);
  if (script != nullptr && !script->phase.is_first()) out_.send(from, protocol::Ready{});
  if (Presence* const outsider = phases_.find(worker); outsider != nullptr && script == nullptr)
    return keep_for_later(*outsider, received.message);
  phases_.forget(worker);
  if (is_early(worker) || early_.contains(worker)) return hold_back(worker, received.message);
  if (script != nullptr) return enroll(worker, *script);
  if (members_.find(worker) == nullptr || from_member(worker, received.message, received.payload))
    return;
  const std::string why =
      cat("its message ", protocol::name_of(received.message), " does not fit the run");
  out_.send(from, protocol::Expelled{0, why});
  remove(worker, failure_of(from, FailureCause::Error, why));
}

bool Coordinator::from_member(WorkerId worker, const protocol::Message& message,
                              const Payload& payload) {
  return std::visit(
      [&]<typename Message>(const Message& what) {
        if constexpr (requires { training_->take(worker, what, payload); }) {
          return training_->take(worker, what, payload);
        } else if constexpr (requires { training_->take(worker, what); }) {
          training_->take(worker, what);
        } else if constexpr (std::is_same_v<Message, protocol::Probe>) {
          members_.take(worker, what, stats_.model.parameter_count * sizeof(float));
        } else if constexpr (std::is_same_v<Message, protocol::Ping>) {
          watch(worker, what.activity);
        } else if constexpr (std::is_same_v<Message, protocol::Failed>) {
          remove(worker, failure_of(worker_node(worker), FailureCause::Error, what.why));
        }
        return true;
      },
      message);
}

// A new coordinator takes the decisions from any trusted worker, because the main one may be lost.
void Coordinator::relay_decisions(WorkerId from, const Payload& decisions) {
  if (!decisions || !members_.is_trusted(from) || (decisions_ && from != members_.main())) return;
  decisions_ = decisions;
  for (const WorkerId worker : members_.present()) {
    if (worker != from) out_.send(worker_node(worker), protocol::Decisions{}, decisions_);
  }
}

// A worker that hangs loses its rounds at once. It stays until the run has its replica.
void Coordinator::watch(WorkerId worker, const protocol::Activity& activity) {
  std::optional<Failure> failure = hangs_.take(worker, activity);
  if (!failure) return;
  members_.note(std::move(*failure));
  members_.find(worker)->is_leaving = true;
  training_->lost(worker);
}

// The script of this host defines the run, so workers of other hosts wait for it.
bool Coordinator::is_early(WorkerId worker) const {
  if (script_ || !members_.is_remote(worker)) return false;
  if (!members_.is_trusted(worker)) return true;
  if (options_.history.term > 0 && out_.now() - began_ >= kRegather) return false;
  const auto is_local = [&](WorkerId id) { return !members_.is_remote(id); };
  const Machines& machines = members_.machines();
  return std::ranges::any_of(
      options_.history.term > 0 ? members_.awaited() : machines.present_workers(), is_local);
}

void Coordinator::admit_early() {
  if (early_.empty() || is_early(early_.begin()->first)) return;
  for (const auto& [worker, early] : std::exchange(early_, {})) enroll(worker, early);
}

void Coordinator::hold_back(WorkerId worker, const protocol::Message& message) {
  if (const auto* script = std::get_if<protocol::Enroll>(&message)) early_[worker] = {*script};
  if (early_.contains(worker)) keep_for_later(early_[worker], message);
}

void Coordinator::enroll(WorkerId worker, const Presence& held) {
  enroll(worker, held.script);
  if (Presence* const outsider = phases_.find(worker)) *outsider = held;
  if (members_.find(worker) == nullptr) return;
  for (const protocol::Finding& finding : held.findings) training_->take(worker, finding);
  if (held.is_leaving) training_->take(worker, protocol::Goodbye{});
  if (held.report) training_->take(worker, *held.report);
}

void Coordinator::follow_phases() {
  if (ending_ && ending_->is_saved) return;
  if (const std::optional<WorkerId> pioneer = phases_.pioneer()) {
    if (training_) training_->wind_down(Training::StopMode::Cancel);
    guard_.abandon_doubt();
    std::map<WorkerId, Presence> arrived = phases_.follow(*pioneer);
    stats_.version = phases_.current().step;
    stats_.split->unchecked = assess(stats_).unchecked;  // The next check covers only its phase.
    // A script that fails on a part must start again, so the run keeps its limits for parts.
    if (arrived.at(*pioneer).script.units != stats_.split->units) stats_.split->rule = {};
    stats_.split->rule.verdict = protocol::Verdict::None;
    stats_.split->doubt.clear();
    stats_.split->has_sliced = false;
    out_.log(Level::Info, cat("the script begins a new phase at step ", stats_.version));
    script_.reset();
    enroll(*pioneer, arrived.extract(*pioneer).mapped());
    if (!script_) return finish({ExitCode::Failed, "the run has refused the script's new phase"});
    for (const auto& [worker, held] : arrived) enroll(worker, held);
    training_->snapshots().want_checkpoint();
  }
  phases_.guide(training_ ? training_->epoch() : 0,
                training_ ? training_->is_complete() : options_.history.term == 0);
  if (!phases_.failure()) return;
  const Stop stop{ExitCode::Failed, *phases_.failure()};
  training_ || options_.history.term > 0 ? end(stop) : finish(stop);
}

void Coordinator::enroll(WorkerId worker, const protocol::Enroll& script) {
  const NodeId node = worker_node(worker);
  const Presence* const old = members_.find(worker);
  const std::uint64_t weights = old != nullptr && old->report ? old->report->position.weights : 0;
  remove(worker, std::nullopt);
  if (phases_.keeps_out(worker, script, weights)) return;
  if (const Status admitted = admit(script); !admitted) {
    const std::string why = to_string(admitted.error());
    // The worker's own host shows the reason too.
    out_.log(members_.is_remote(worker) ? Level::Warning : Level::Info,
             cat("refused ", to_string(node), ": ", why));
    return out_.send(node, protocol::Expelled{0, why});
  }
  note_profile(stats_, out_, worker, script.profile, script_->profile);
  members_.enroll(worker, script);
  if (decisions_) out_.send(node, protocol::Decisions{}, decisions_);
}

Status Coordinator::admit(const protocol::Enroll& script) {
  if (script_) return same_training(script, *script_);
  std::uint64_t floats = 0;
  for (const Tensor& tensor : script.tensors)
    floats = std::min(floats + tensor.size(), protocol::kMaxFloats);
  if (floats == 0 || floats == protocol::kMaxFloats) {
    return fail(Code::InvalidArgument, "its model is empty or too large");
  }
  std::optional<Replica> first;
  if (options_.history.resume &&
      phase_of(*options_.history.resume).order() == phases_.current().order()) {
    Result<Replica> replica = from_checkpoint(*options_.history.resume, script);
    if (!replica && options_.history.term == 0) return fail(replica.error());
    if (replica) first = std::move(*replica);
    options_.history.resume = nullptr;
  }
  script_ = script;
  stats_.start = start_of(script).dump();
  const bool is_writing = training_ && training_->snapshots().is_writing();
  Findings::Seen seen = training_ ? training_->findings().seen() : Findings::Seen{};
  training_.emplace(options_, script, std::move(first), members_, guard_, out_, stats_, pool_);
  training_->findings().inherit(std::move(seen));
  if (is_writing) training_->snapshots().inherit_write();
  if (ending_) training_->wind_down(Training::StopMode::Cancel);
  return {};
}

void Coordinator::remove(WorkerId worker, std::optional<Failure> failure) {
  phases_.forget(worker);
  const Presence* const presence = members_.find(worker);
  if (presence == nullptr) return;
  if (presence->is_leaving || (presence->report && presence->report->has_ended)) failure.reset();
  members_.remove(worker, std::move(failure));
  training_->lost(worker);
}

void Coordinator::on(const PeerDown& down) {
  if (down.node.role != Role::Worker) return;
  early_.erase({down.node.index});
  remove({down.node.index}, failure_of(down.node, FailureCause::Connection, down.why));
}

void Coordinator::on(const ProcessDied& died) {
  if (died.node.role != Role::Worker || died.node.index >= members_.size()) return;
  // The news may overtake the end of the link, or come after the next process has enrolled.
  const bool is_failure = died.signal != 0 || died.exit_code != 0;
  if (members_.find({died.node.index}) != nullptr || phases_.find({died.node.index}) != nullptr)
    out_.emit(Disconnect{died.node});
  remove({died.node.index},
         is_failure ? std::optional(failure_of(died.node, FailureCause::Connection, died.cause))
                    : std::nullopt);
  members_.died(died);
  if (!died.returns) quorum_.ended({died.node.index});
}

void Coordinator::on(const MachinesChanged& changed) {
  const Machines::Change change = members_.update(changed.machines);
  for (const WorkerId worker : change.gone) {
    early_.erase(worker);
    const NodeId node = worker_node(worker);
    remove(worker, failure_of(node, FailureCause::Connection, "the run has lost its machine"));
    out_.emit(Disconnect{node});
  }
  members_.settle(change);
  for (const WorkerId worker : change.fresh) {
    quorum_.expect(worker);
    guard_.forget(worker);
  }
}

// ---- time ----

// The coordinator was frozen since its last step. No wait counts that time.
void Coordinator::on(const LeaseRenewed&) {
  const Duration lost = out_.now() - stats_.now;
  began_ += lost;
  quorum_.postpone(lost);
  if (ending_) ending_->since += lost;
  members_.repeat_probes();
}

void Coordinator::on(const TimerFired& fired) {
  if (fired.id != TimerId::Tick) return;
  out_.emit(SetTimer{TimerId::Tick, out_.now() + kTick});
  const double replica_bytes =
      3.0 * sizeof(float) * static_cast<double>(stats_.model.parameter_count);
  for (const WorkerId worker : members_.silent(replica_bytes)) {
    remove(worker, failure_of(worker_node(worker), FailureCause::Silence,
                              cat("said nothing for ", seconds_text(options_.timeouts.silence))));
    out_.emit(Disconnect{worker_node(worker)});
  }
  members_.start_probes();
  if (!has_started_ || !training_) return;
  training_->tick();
  end_if_stalled();
  if (stats_.training && out_.now() - recorded_ >= options_.recording.metrics_every) record();
}

void Coordinator::end_if_stalled() {
  const Duration stalled = out_.now() - members_.deserted_since();
  if (stalled <= options_.timeouts.workers) return;
  if (training_->is_complete()) return end({ExitCode::Ok, "the scripts have ended"});
  const std::vector<WorkerId> left = members_.trusted();
  const bool are_benched =
      std::ranges::all_of(left, [&](WorkerId id) { return members_.find(id)->is_benched; });
  const std::string problem =
      left.empty()
          ? why_deserted(stats_, phases_)
          : cat(are_benched ? "the only worker that is left has computed garbage"
                            : "the memory of the workers that are left is too small for a batch, "
                              "and this script cannot compute a batch in several passes",
                ". Add a machine, and resume");
  end({ExitCode::Failed, cat(problem, ". The run has waited for ", seconds_text(stalled))});
}

void Coordinator::record() {
  recorded_ = out_.now();
  const double seconds = to_seconds(recorded_ - stats_.started);
  const SplitStats& split = *stats_.split;
  nlohmann::ordered_json line{{"seconds", seconds},
                              {"version", stats_.version},
                              {"samples", nullptr},
                              {"batches", stats_.samples.applied},
                              {"speedup", nullptr}};
  if (split.samples > 0) line["samples"] = stats_.samples.applied * split.samples;
  if (split.speedup) line["speedup"] = *split.speedup;
  for (const WorkerStats& worker : stats_.workers) {
    line["steps"].push_back(worker.steps);
    line["shares"].push_back(worker.share);
    line["wait_share"].push_back(seconds > 0 ? to_seconds(worker.waited) / seconds : 0);
  }
  out_.emit(Record{Record::File::Metrics, line.dump()});
}

// ---- from the start to the end ----

// After a takeover the run waits briefly for the workers of other hosts and the probes of their
// links, so that all go on together and no replica has to travel. It waits longer only for a worker
// that is known to be running, or if the best replica may still be missing.
bool Coordinator::has_regathered() {
  const std::vector<WorkerId> awaited = members_.awaited();
  const std::vector<WorkerId> present = members_.present();
  if (out_.now() - began_ < kRegather) {
    return awaited.empty() &&
           std::ranges::all_of(present, [&](WorkerId id) { return members_.has_link(id); });
  }
  const auto is_running = [&](WorkerId id) { return !members_.is_remote(id) || members_.find(id); };
  const auto is_recent = [&](WorkerId id) {
    const Presence& presence = *members_.find(id);
    return presence.has_replica() &&
           presence.report->position.step >= std::max<Version>(stats_.version, 1);
  };
  return awaited.empty() || (!ending_ && std::ranges::none_of(awaited, is_running) &&
                             std::ranges::any_of(members_.trusted(), is_recent));
}

// After another coordinator the workers are running already, so the wait is short.
bool Coordinator::may_start() {
  const std::vector<WorkerId> awaited = members_.awaited();
  const Duration waited = out_.now() - began_;
  const bool is_first = options_.history.term == 0;
  const Duration limit = is_first ? options_.timeouts.start : options_.timeouts.silence;
  if (training_ && (waited >= limit || (is_first ? awaited.empty() : has_regathered()))) {
    return has_quorum();
  }
  std::vector<std::string> names;
  for (const WorkerId worker : awaited) names.push_back(to_string(worker_node(worker)));
  if (waited >= options_.timeouts.start) {
    finish({ExitCode::Failed, cat("not all were there after ", seconds_text(waited), ": ",
                                  join(names), " missing; see logs/ of the run")});
  } else if (!names.empty() && reminder_.is_due(out_.now())) {
    out_.log(Level::Warning, cat("still waiting for ", join(names), " after ", seconds_text(waited),
                                 " (up to ", seconds_text(limit), ")"));
  }
  return false;
}

// A worker can get a part of the first step once it has reported and its link is measured.
bool Coordinator::has_quorum() {
  const bool is_met = quorum_.is_met(out_, [&](WorkerId worker) {
    const Presence* const presence = members_.find(worker);
    return presence != nullptr && presence->is_willing() && members_.has_link(worker);
  });
  if (quorum_.failure()) finish(*quorum_.failure());
  return is_met;
}

bool Coordinator::needs_a_worker() const {
  if (!members_.is_deserted() || (training_ && training_->is_complete())) return false;
  // The agent of a machine that is back may report its script's end before the worker has a link.
  return !ending_ || (ending_->reason.exit_code == ExitCode::Ok && !ending_->is_saved);
}

void Coordinator::advance() {
  admit_early();
  follow_phases();
  if (is_finished_) return;
  has_started_ = has_started_ || may_start();
  if (has_started_ && !phases_.is_gathering()) training_->advance();
  if (stats_.training && options_.budget > 0 && stats_.samples.applied >= options_.budget) {
    end({ExitCode::Ok, "the budget is trained"});
  }
  if (has_started_ && training_->failure()) end({ExitCode::Failed, *training_->failure()});
  if (needs_a_worker() && members_.await_lost_machine()) {
    if (ending_) ending_->since = out_.now();  // The deadlines of the ending begin after this wait.
    return;
  }
  if (members_.is_deserted() && (has_started_ || members_.awaited().empty())) {
    const bool is_complete = training_ && training_->is_complete();
    end(is_complete ? Stop{ExitCode::Ok, "the scripts have ended"}
                    : Stop{ExitCode::Failed, why_deserted(stats_, phases_)});
  }
  // No agent starts a worker once the run ends, so a worker that is still missing has no model.
  if (ending_ && !training_ &&
      (members_.is_deserted() || out_.now() - ending_->since >= options_.timeouts.silence)) {
    return finish(lacks_the_result() ? Stop{ExitCode::Failed, kResultLost} : ending_->reason);
  }
  if (ending_ && has_started_ && !is_finished_) advance_ending();
}

void Coordinator::on(const StopRequested& request) {
  const Stop stop{request.exit_code, request.why};
  if (ending_ && is_impatient(ending_->reason, stop)) return finish(impatient_stop());
  // The workers of an earlier coordinator have a model, which must be saved.
  const bool has_trained = stats_.training || options_.history.term > 0;
  if (!has_trained && !(has_started_ && stop.exit_code == ExitCode::Ok)) return finish(stop);
  if (ending_ && ending_->reason.exit_code == ExitCode::Ok && !ending_->is_saved)
    ending_->reason = stop;
  end(stop);
}

void Coordinator::end(Stop reason) {
  if (ending_) return;
  out_.log(Level::Info, cat("training ends: ", reason.why));
  ending_ = {std::move(reason), out_.now(), stats_.samples.applied};
  stats_.phase = Phase::Finishing;
  if (training_) training_->wind_down(Training::StopMode::Drain);
}

// The agent's news that the script has ended may overtake the worker's own report.
bool Coordinator::awaits_main_worker() {
  if (members_.is_deserted() || training_->is_complete()) return false;
  const Presence* const main = members_.find(members_.main());
  return main == nullptr || !main->report || (!stats_.training && !main->report->has_ended);
}

// A coordinator that takes over after the last step cannot know how far the scripts have come,
// unless one of them is still there.
bool Coordinator::lacks_the_result() const {
  const bool is_complete = ending_->reason.exit_code == ExitCode::Ok;
  const bool is_late = is_complete && options_.history.term > 0 && !stats_.training;
  if (!training_) return is_late;
  return (is_late && !training_->has_seen_an_end()) ||
         training_->has_lost_the_result(is_complete ? ending_->batches : 0);
}

void Coordinator::advance_ending() {
  Snapshots& snapshots = training_->snapshots();
  if (!ending_->is_saved) {
    if (phases_.is_gathering()) return;
    const Duration waited =
        out_.now() - ending_->since - from_seconds(3 * training_->step_seconds());
    // If the main script has ended, the others usually end a few steps later by themselves.
    const Duration patience = ending_->reason.exit_code == ExitCode::Ok ? kLastRounds : Duration{};
    if (patience == Duration{} || waited > patience)
      training_->wind_down(Training::StopMode::Flush);
    const Duration limit = std::min(kLastReplica, options_.timeouts.save);
    // Until the last merge, only a worker itself has its steps.
    const bool awaits_merge = patience > Duration{} && merges(stats_.split->mode);
    if (waited > patience + (awaits_merge ? limit / 2 : kLastRounds))
      training_->wind_down(Training::StopMode::Cancel);
    if (out_.now() - ending_->since < patience && awaits_main_worker()) return;
    const bool is_secure = training_->secure();
    if (!is_secure && waited <= limit) return;
    Stop& reason = ending_->reason;
    if (training_->failure()) {
      reason = {ExitCode::Failed, *training_->failure()};
    } else if (!is_secure || lacks_the_result()) {
      const std::string problem =
          is_secure ? kResultLost : cat("no worker gave its model within ", seconds_text(waited));
      out_.log(Level::Warning,
               cat(problem, snapshots.replica() ? cat("; the run saves that of step ",
                                                      snapshots.replica()->position.step)
                                                : ""));
      if (reason.exit_code == ExitCode::Ok) reason = {ExitCode::Failed, problem};
    }
    if (!snapshots.replica()) return finish(reason);
    ending_->is_saved = true;
    snapshots.write(reason.exit_code == ExitCode::Ok ? Save::When::Complete : Save::When::Stopped);
  }
  if (!snapshots.is_writing()) finish(ending_->reason);
}

void Coordinator::finish(const Stop& stop) {
  if (std::exchange(is_finished_, true)) return;
  if (stats_.training) record();
  stats_.phase = Phase::Done;
  stats_.failure = is_on_purpose(stop) ? "" : stop.why;
  for (WorkerId worker{0}; worker.value < members_.size(); ++worker.value) {
    members_.give_up(worker);
    out_.send(worker_node(worker), protocol::Finish{stop.exit_code, stop.why});
  }
  out_.log(stop.exit_code == ExitCode::Ok ? Level::Info : Level::Error,
           cat("the run ends: ", stop.why));
  out_.emit(stop);
}

void Coordinator::on(const Saved& saved) {
  if (training_) training_->snapshots().written(saved);
}

void Coordinator::on(const SaveNow&) {
  if (training_) training_->snapshots().want_checkpoint();
}

}  // namespace paceline::core::lockstep
