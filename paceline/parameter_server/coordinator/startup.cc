#include "paceline/parameter_server/coordinator/startup.h"

#include <algorithm>
#include <utility>

#include "paceline/base/text.h"

namespace paceline::parameter_server {
namespace {

// Time within which workers that have lost their coordinator find the new one.
constexpr Duration kRejoin = std::chrono::milliseconds(1500);

core::Stop servers_disagree() {
  return {.exit_code = ExitCode::Failed,
          .why = "the servers do not agree on where the run stands",
          .successor = core::Successor::Generation};
}

// A code tolerates stragglers, so a new coordinator need not wait for them either. It waits only
// for a spare worker that could fill a gap, because that worker would soon cause another change.
bool has_workers_for_code(const Strategy& strategy, const Roster& roster) {
  if (!strategy.group()) return false;
  const CodeGroup& group = *strategy.group();
  if (strategy.splits_data()) return group.works_with(roster.ready_workers());
  if (roster.ready_count() >= group.workers().size()) return true;
  const auto is_awaited_spare = [&](WorkerId id) {
    return roster.is_awaited(id) && !group.has(id);
  };
  return group.works_with(roster.ready_workers()) &&
         std::ranges::none_of(roster.machines().present_workers(), is_awaited_spare);
}

}  // namespace

Startup::Startup(SharedParts& run)
    : options_(run.options),
      out_(run.out),
      roster_(run.roster),
      strategy_(run.strategy),
      admission_(run.admission),
      metrics_(run.metrics),
      failures_(run.failures),
      recovery_(run) {}

void Startup::start() {
  waits_since_ = out_.now();
  reminder_ = core::Reminder(out_.now(), core::kUsualStart);
  if (options_.history.term == 0 || !options_.history.before)
    metrics_.stats().started = out_.real_time();
}

void Startup::extend(Duration time) {
  waits_since_ += time;
  quorum_.extend(time);
}

// A worker of this host defines the model, so that a stranger cannot shut out the
// run's own workers. After a takeover this host may have none that runs.
bool Startup::defers(WorkerId worker) const {
  const bool is_takeover = options_.history.term > 0;
  if (is_takeover && !has_examined_servers_) return true;
  if (roster_.has_model() || roster_.machines().begins_the_run(worker)) return false;
  if (!roster_.machines().is_trusted(worker)) return true;
  if (is_takeover && out_.now() - waits_since_ >= kRejoin) return false;
  return std::ranges::any_of(roster_.machines().present_workers(), [&](WorkerId id) {
    return roster_.machines().begins_the_run(id) && !(is_takeover && roster_.has_ended(id));
  });
}

void Startup::machines_changed(const core::Machines::Change& change) {
  for (const WorkerId worker : change.fresh) quorum_.expect(worker);
  for (const WorkerId worker : change.gone) {
    recovery_.forget_deferred(worker);
    recovery_.stop_awaiting(worker);
  }
}

// The run must not begin with random weights if it should begin with those of another run.
Status Startup::check_initial_model(const protocol::Join& join) const {
  const auto& initial = options_.initial_model;
  if (options_.history.resume) return {};
  if (!initial) return fail(initial.error());
  const Status same = *initial ? core::has_tensors(**initial, join.tensors) : Status{};
  if (same) return {};
  return invalid(cat("the run of --init-from has another model: ", same.error().what),
                 "use the same model, or leave out --init-from");
}

std::optional<core::Stop> Startup::take(std::uint32_t server, const protocol::Register& message) {
  if (options_.history.term > 0 && !has_examined_servers_ && !recovery_.knows_a_code())
    strategy_.adopt(message);
  recovery_.take(server, message);
  if (options_.history.term == 0 || !roster_.all_registered()) return std::nullopt;
  if (std::exchange(has_examined_servers_, true)) return std::nullopt;
  if (recovery_.do_servers_disagree()) return servers_disagree();
  if (recovery_.have_servers_trained()) {
    options_.history.resume = nullptr;
    options_.initial_model = nullptr;
  }
  return std::nullopt;
}

void Startup::left(WorkerId worker) {
  metrics_.left(worker, roster_.count() > 0);
  recovery_.disown(worker);
}

Startup::Outcome Startup::advance() {
  if (!roster_.all_initialised()) return Waiting{};
  // The servers of a resumed run have trained too, but that run still waits for its machines.
  const bool takes_over = options_.history.term > 0 && options_.quorum.machines <= 1 &&
                          recovery_.have_servers_trained();
  if (takes_over && has_workers_for_code(strategy_, roster_)) return begin();
  if (recovery_.awaits_workers() && out_.now() - waits_since_ < kRejoin) {
    return Waiting{};
  }
  const std::uint32_t ready = roster_.ready_count();
  const bool are_enough = options_.start_workers != 0 && ready >= options_.start_workers;
  if (!are_enough && (roster_.awaited_count() > 0 || ready == 0)) return Waiting{};
  if (awaits_evaluator()) return Waiting{};
  if (std::optional<Outcome> outcome = await_quorum()) return std::move(*outcome);
  return begin();
}

// A short run may pass its best point while the evaluator still loads its data. After a
// takeover the run does not wait, because the evaluator may be gone for good.
bool Startup::awaits_evaluator() const {
  if (options_.history.restores || recovery_.have_servers_trained()) return false;
  const Roster::Evaluator& evaluator = roster_.evaluator();
  return options_.evaluation.keeps_best() && !evaluator.in && !evaluator.is_gone;
}

std::optional<Startup::Outcome> Startup::await_quorum() {
  if (quorum_.is_met(out_, [&](WorkerId id) { return roster_.is_ready(id); })) {
    // A later coordinator waits for partitions in Training, which can save the servers' model.
    awaits_partitions_ = options_.history.term == 0 && lacks_partitions();
    if (!awaits_partitions_) return std::nullopt;
  }
  if (quorum_.failure()) return *quorum_.failure();
  return Waiting{};
}

bool Startup::lacks_partitions() const {
  return !strategy_.holders().missing(roster_.ready_workers()).empty();
}

Startup::Outcome Startup::begin() {
  if (const std::vector<WorkerId> ready = roster_.ready_workers();
      strategy_.group() && !ready.empty() && !lacks_partitions()) {
    const CodeGroup& group = *strategy_.group();
    const bool has_spare = !std::ranges::all_of(ready, [&](WorkerId id) { return group.has(id); });
    if (!group.works_with(ready) || (has_spare && group.could_improve(ready))) {
      regroup(group.remake(ready));
      return Waiting{};
    }
    if (const auto warning = group.weakness()) out_.log(core::Level::Warning, *warning);
  }
  if (recovery_.have_servers_trained() && !options_.history.resume &&
      recovery_.do_servers_disagree()) {
    return servers_disagree();
  }
  if (std::optional<RunState> state = recovery_.finish()) return std::move(*state);
  return Waiting{};
}

void Startup::regroup(std::unique_ptr<CodeGroup> group) {
  const bool is_partitioned = !group->coding().partitions.empty();
  const std::string what = is_partitioned
                               ? "the partitions now go to "
                               : cat("the gradient code is now ", group->coding().spec, " of ");
  out_.log(core::Level::Info, cat(what, group->coding().workers, " workers"));
  for (WorkerId id{0}; id.value < roster_.slots(); ++id.value) {
    recovery_.disown(id);
    recovery_.stop_awaiting(id);
    roster_.await(id, false);
  }
  recovery_.recode();
  strategy_.regroup(std::move(group));
  admission_.readmit_all(is_partitioned ? "the run has assigned the partitions anew"
                                        : "the run has a new gradient code");
  waits_since_ = out_.now();
}

// A worker of another host that has not joined by now is not running. It may join later.
void Startup::stop_awaiting_other_hosts() {
  if (!roster_.all_initialised() || out_.now() - waits_since_ < kRejoin) return;
  for (WorkerId id{0}; id.value < roster_.slots(); ++id.value) {
    if (roster_.is_remote(id) && !roster_.is_in(id)) roster_.await(id, false);
  }
}

// After a takeover, new servers may come where the old ones do not.
core::Stop Startup::give_up() const {
  const bool lacks_servers = options_.history.term > 0 && !roster_.all_registered();
  return {
      .exit_code = ExitCode::Failed,
      .why = cat("not all processes had connected after ", seconds_text(options_.timeouts.start),
                 ": ", roster_.missing(), " missing; see logs/ of the run"),
      .successor = lacks_servers ? core::Successor::Generation : core::Successor::None};
}

// New servers need a worker's description of the model. A run that will not train again need not
// wait for that, because the coordinator has the restored model and saves it.
std::optional<core::Stop> Startup::give_up_restored_run(
    const std::optional<core::Stop>& requested) {
  if (!options_.history.restores || roster_.has_model()) return std::nullopt;
  if (requested && requested->exit_code != ExitCode::Ok) return requested;
  const bool have_all_ended = std::ranges::all_of(
      roster_.machines().present_workers(), [&](WorkerId id) { return roster_.has_ended(id); });
  if (!have_all_ended) {
    rejoin_.reset();
    return std::nullopt;
  }
  if (!rejoin_.holds(out_)) return core::failed_stop(cat("no worker is left", rejoin_.advice()));
  start();
  return std::nullopt;
}

Startup::Outcome Startup::tick(const std::optional<core::Stop>& requested) {
  if (std::optional<core::Stop> stop = give_up_restored_run(requested)) return *stop;
  const bool is_stopping = requested.has_value();
  const bool has_no_workers = roster_.machines().present_workers().empty();
  const bool may_rejoin = options_.history.term > 0 && has_no_workers && !is_stopping;
  if (may_rejoin && rejoin_.holds(out_)) {
    waits_since_ = out_.now();
    reminder_ = core::Reminder(out_.now(), core::kUsualStart);
  }
  if (options_.history.term == 0 && has_no_workers) {
    start();
    if (std::optional<core::Stop> stop = quorum_.await_workers(out_)) return *stop;
  }
  admission_.welcome_initialiser();
  stop_awaiting_other_hosts();
  if (Outcome outcome = advance(); !std::holds_alternative<Waiting>(outcome)) {
    return outcome;
  }
  const Duration waited = out_.now() - waits_since_;
  if (reminder_.is_due(out_.now()) && !roster_.missing().empty()) {
    out_.log(core::Level::Warning,
             cat("still waiting for ", roster_.missing(), " after ", seconds_text(waited),
                 " (up to ", seconds_text(options_.timeouts.start), ")"));
  }
  // After another coordinator the workers are running already, or are being started again.
  const bool is_first = options_.history.term == 0;
  if (waited < (is_first ? options_.timeouts.start : options_.timeouts.silence)) return Waiting{};
  if (!roster_.all_initialised() || (roster_.ready_count() == 0 && !is_stopping)) {
    if (waited < options_.timeouts.start + roster_.transfer_time()) return Waiting{};
    return give_up();
  }
  if (std::optional<Outcome> outcome = await_quorum()) return std::move(*outcome);
  for (std::uint32_t w = 0; is_first && options_.start_workers == 0 && w < roster_.slots(); ++w) {
    if (!roster_.is_awaited({w})) continue;
    failures_.note(core::failure_of(worker_node({w}), core::FailureCause::Late,
                                    cat("had not connected after ", seconds_text(waited))));
  }
  Outcome outcome = begin();
  // A decision that only some servers have may still be on its way.
  const bool may_wait = out_.now() - waits_since_ < options_.timeouts.silence;
  if (may_wait || !std::holds_alternative<Waiting>(outcome)) return outcome;
  return servers_disagree();
}

}  // namespace paceline::parameter_server
