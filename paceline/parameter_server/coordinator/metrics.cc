#include "paceline/parameter_server/coordinator/metrics.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include <nlohmann/json.hpp>

#include "paceline/base/text.h"
#include "paceline/parameter_server/coordinator/reasons.h"

namespace paceline::parameter_server {
namespace {

constexpr std::size_t kMaxListedSkips = 100;
constexpr std::size_t kMaxProblem = 2000;  // bytes

}  // namespace

Metrics::Metrics(const CoordinatorOptions& options, core::Outbox& out)
    : options_(options),
      out_(out),
      stats_(
          options.history.before.value_or(core::RunStats{.samples = {.budget = options.samples}})) {
  stats_.phase = core::Phase::Starting;
  stats_.training = false;
  stats_.server_silence.clear();
  stats_.model.saved.reset();
  for (core::WorkerStats& worker : stats_.workers) worker.state = core::WorkerStats::State::Out;
  resize(options.machines.empty() ? options.workers : 0);
  const core::Checkpoint* const checkpoint = options.history.resume.get();
  stats_.checkpoints.newest = checkpoint ? checkpoint->saved_progress() : core::SavedProgress{};
  stats_.checkpoints.awaits_beyond.reset();
  begin_at(checkpoint);
  if (options.history.term == 0) stats_.samples.before = stats_.samples.applied;
  if (options.stream_unit != StreamUnit::Batches) return;
  inherit_reasons(options.history, stats_);
  if (stats_.last_applied == Time{}) known_until_ = stats_.samples.applied;
}

void Metrics::begin_at(const core::Checkpoint* model) {
  stats_.version = model ? model->version : 0;
  stats_.samples.applied = model ? model->in_units(model->samples) : 0;
  stats_.samples.skipped = model ? model->in_units(model->samples_skipped) : 0;
  doubt_unknown_steps();
}

// An earlier coordinator may have trained, and died before its statistics reached this machine.
void Metrics::doubt_unknown_steps() {
  if (!known_until_ || stats_.samples.applied <= *known_until_) return;
  core::add_reason(stats_.pushes.unchecked,
                   {"lost_record", "the run has lost the record of how it made its first steps"});
}

void Metrics::resize(std::uint32_t workers) {
  if (workers > stats_.workers.size()) stats_.workers.resize(workers);
  waits_since_.resize(stats_.workers.size());
}

core::RunStats Metrics::stats_at(Time now) const {
  core::RunStats stats = stats_;
  stats.now = now;
  for (std::size_t w = 0; w < waits_since_.size(); ++w) {
    if (waits_since_[w]) stats.workers[w].waited += now - *waits_since_[w];
  }
  return stats;
}

void Metrics::set_progress(Version version, const Ledger& ledger) {
  stats_.version = version;
  stats_.samples.applied = ledger.applied_units();
  stats_.samples.skipped = ledger.in_units(ledger.skipped_count());
  if (stats_.training) log_epoch();
}

void Metrics::training_began(const Ledger& ledger, std::uint64_t epoch) {
  stats_.phase = core::Phase::Training;
  stats_.training = true;
  doubt_unknown_steps();
  if (options_.history.term == 0 || stats_.last_applied == Time{}) {
    stats_.started = stats_.last_applied = out_.real_time();
    stats_.samples.before = ledger.applied_units();
  }
  recorded_ = out_.now();
  epoch_ = std::max<std::uint64_t>(ledger.in_units(epoch), 1);
  epochs_ = ledger.applied_units() / epoch_;
}

void Metrics::log_epoch() {
  if (stats_.samples.applied / epoch_ <= epochs_) return;
  epochs_ = stats_.samples.applied / epoch_;
  const core::TrainedAgain& again = stats_.samples.again;
  out_.log(core::Level::Info,
           cat("epoch ", epochs_, " is over: ", stats_.samples.applied, " ", options_.unit(),
               " trained once, ", again.all(), " again (a worker was lost: ", again.worker,
               ", the coordinator: ", again.coordinator, ", a server: ", again.server, "), ",
               stats_.samples.skipped, " not at all"));
}

// ---- workers ----

void Metrics::reported(WorkerId id, const protocol::Progress& progress) {
  if (!progress.problem.empty()) note_problem(id, progress);
  stats_.bytes.pushed += progress.pushed_bytes;
  stats_.workers[id.value].pushed_bytes += progress.pushed_bytes;
  stats_.bytes.pulled += progress.pulled_bytes;
  stats_.bytes.plain += progress.plain_bytes;
}

// A worker's report may arrive before or after the servers' report of its empty push.
void Metrics::note_problem(WorkerId id, const protocol::Progress& progress) {
  const std::string problem = progress.problem.substr(0, kMaxProblem);
  const bool is_new = std::exchange(problems_[id], problem) != problem;
  out_.log(is_new ? core::Level::Warning : core::Level::Info,
           cat("worker ", id, " has no gradient at its step ", progress.step, ": ", problem),
           core::about(id));
  for (core::Skipped& skipped : stats_.skipped) {
    if (skipped.worker == id && skipped.step == progress.step) skipped.why = problem;
  }
}

std::string Metrics::last_problem(WorkerId id) const {
  const auto found = problems_.find(id);
  return found == problems_.end() ? cat("see the log of worker ", id) : found->second;
}

void Metrics::stepped(WorkerId id, const protocol::Progress& progress,
                      std::span<const std::uint32_t> partitions,
                      std::span<const std::uint64_t> sizes) {
  const Duration took = core::duration_of(progress.compute_nanoseconds);
  core::WorkerStats& worker = stats_.workers[id.value];
  worker.compute = took;
  worker.busy += took;
  worker.loss = progress.loss;
  const auto loss = static_cast<double>(progress.loss);
  worker_losses_.note(id.value, loss);
  for (const std::uint32_t partition : partitions) {
    if (partition >= sizes.size()) continue;  // A new coordinator may not know the sizes yet.
    partition_losses_.note(partition, loss, static_cast<double>(sizes[partition]));
  }
  stats_.train_loss = (partitions.empty() ? worker_losses_ : partition_losses_).value();
  if (!stats_.model.first_loss) stats_.model.first_loss = stats_.train_loss;
  stats_.model.peak_loss = std::max(stats_.model.peak_loss, stats_.train_loss);
}

void Metrics::pushed(WorkerId id) {
  ++stats_.workers[id.value].steps;
  stats_.workers[id.value].state = core::WorkerStats::State::Waiting;
  waits_since_[id.value] = out_.real_time();
}

void Metrics::released(WorkerId id) {
  core::WorkerStats& worker = stats_.workers[id.value];
  worker.state = core::WorkerStats::State::Computing;
  if (const auto since = std::exchange(waits_since_[id.value], std::nullopt)) {
    worker.waited += out_.real_time() - *since;
  }
}

void Metrics::cancelled(WorkerId id) {
  gap_.left(id);
  ++stats_.pushes.cancelled;
  stats_.workers[id.value].state = core::WorkerStats::State::Waiting;
}

// The run has stood still since its last update, or since the last stall that it has counted.
void Metrics::begin_stall(WorkerId id) {
  Time since = stats_.last_applied;
  for (const auto& [other, began] : late_since_) since = std::max(since, began);
  core::WorkerStats& worker = stats_.workers[id.value];
  worker.state = core::WorkerStats::State::Late;
  ++worker.late.stalls;
  worker.late.cost += out_.real_time() - since;
  ++stats_.pushes.cancelled;
  late_since_[id] = out_.real_time();
}

void Metrics::end_stall(WorkerId id) {
  const auto stall = late_since_.extract(id);
  if (!stall) return;
  core::WorkerStats& worker = stats_.workers[id.value];
  worker.state = core::WorkerStats::State::Waiting;
  worker.late.away += out_.real_time() - stall.mapped();
}

void Metrics::drained(WorkerId id) {
  waits_since_[id.value].reset();
  stats_.workers[id.value].state = core::WorkerStats::State::Done;
}

void Metrics::idle(WorkerId id) {
  waits_since_[id.value].reset();
  stats_.workers[id.value].state = core::WorkerStats::State::Idle;
}

void Metrics::left(WorkerId id, bool others_stay) {
  end_stall(id);
  waits_since_[id.value].reset();
  stats_.workers[id.value].state = core::WorkerStats::State::Out;
  if (others_stay) worker_losses_.forget(id.value);
}

// ---- decisions ----

void Metrics::policy_sees(const sync::Event& event) {
  if (const auto* joined = std::get_if<sync::Joined>(&event.what)) gap_.joined(joined->worker);
  if (const auto* pushed = std::get_if<sync::Pushed>(&event.what)) gap_.pushed(pushed->push.worker);
  if (const auto* left = std::get_if<sync::Left>(&event.what)) gap_.left(left->worker);
  stats_.pushes.clock_gap_max = std::max(stats_.pushes.clock_gap_max, gap_.max());
}

void Metrics::applied(std::span<const PendingPush> pushes, const Settlement& settlement,
                      Version version) {
  stats_.last_applied = out_.real_time();
  stats_.pushes.applied += pushes.size();
  for (const PendingPush& push : pushes) {
    ++stats_.pushes.staleness[version - push.version];
    ++stats_.workers[push.id.worker.value].applied.pushes;
  }
  for (const Settlement::Applied& applied : settlement.applied) {
    stats_.workers[applied.worker.value].applied.samples += applied.samples;
  }
  for (const auto& [push, batch] : settlement.skipped)
    skipped(batch, push, last_problem(push.worker));
}

void Metrics::skipped(const Batch& batch, const PushId& push, std::string why) {
  const bool is_part = core::BatchSplit::of(stats_.start).is_split();
  out_.log(core::Level::Warning,
           cat("no worker could compute ", batch.count, " of the ",
               is_part ? "samples" : options_.unit(), ", which the run skips"));
  if (stats_.skipped.size() == kMaxListedSkips) return;
  stats_.skipped.push_back({batch.begin, batch.count, push.worker, push.step, std::move(why)});
}

void Metrics::differs(const core::Difference& reason) {
  const bool is_new = core::add_reason(stats_.pushes.differences, reason);
  if (is_new && options_.stream_unit == StreamUnit::Batches && !core::is_statistical(reason))
    out_.log(core::Level::Warning, reason.text);
}

void Metrics::contributed(WorkerId id, bool is_supplied) {
  core::WorkerStats& worker = stats_.workers[id.value];
  worker.applied.until = out_.real_time();
  if (is_supplied || worker.supplied.pushes == 0) worker.supplied = worker.applied;
}

bool Metrics::evaluated(const core::EvaluationStats& evaluation) {
  if (!stats_.evaluations.empty()) stats_.evaluations.back().recall = std::vector<double>();
  stats_.evaluations.push_back(evaluation);
  nlohmann::ordered_json line;
  line["seconds"] = to_seconds(evaluation.at);
  line["version"] = evaluation.version;
  line["samples"] = evaluation.samples;
  line["test_accuracy"] = evaluation.accuracy.value_or(NAN);  // JSON prints NaN as null.
  line["test_loss"] = evaluation.loss.value_or(NAN);
  out_.emit(core::Record{core::Record::File::Metrics, line.dump()});

  const std::optional<double>& target = options_.evaluation.target_accuracy;
  if (!target || !(evaluation.accuracy >= *target) || stats_.target_reached) return false;
  stats_.target_reached = evaluation.at;
  out_.log(core::Level::Info,
           cat("the target of ", *target, " is reached: ", fixed(*evaluation.accuracy, 4), " at ",
               fixed(to_seconds(evaluation.at), 1), " s"));
  return true;
}

void Metrics::record(std::uint64_t repeated) {
  recorded_ = out_.now();
  stats_.pushes.repeated = repeated;
  const double seconds = to_seconds(since_start());
  nlohmann::ordered_json line;
  line["seconds"] = seconds;
  line["version"] = stats_.version;
  line["samples"] = stats_.samples.applied;
  line["batches"] = (stats_.samples.applied + options_.batch_size - 1) / options_.batch_size;
  if (options_.stream_unit == StreamUnit::Batches) line["samples"] = nullptr;
  line["lr"] = stats_.lr;
  line["train_loss"] = stats_.train_loss;
  if (options_.stream_unit == StreamUnit::Batches || stats_.pushes.applied == 0)
    line["train_loss"] = nullptr;
  line["steps"] = nlohmann::ordered_json::array();
  line["wait_share"] = nlohmann::ordered_json::array();
  for (const core::WorkerStats& worker : stats_.workers) {
    line["steps"].push_back(worker.steps);
    line["wait_share"].push_back(seconds > 0 ? to_seconds(worker.waited) / seconds : 0);
  }
  out_.emit(core::Record{core::Record::File::Metrics, line.dump()});
}

}  // namespace paceline::parameter_server
