#include <algorithm>
#include <utility>

#include <nlohmann/json.hpp>

#include "paceline/base/text.h"
#include "paceline/core/coordinator/coordinator.h"

// The end of a run, and what is said of it meanwhile. However it ends, the model is handed out
// first; only then a run that is complete waits for its last evaluation.
namespace paceline::core {
namespace {

// How long the last merge waits for workers.
constexpr Duration kAfterTheScript = std::chrono::seconds(60);
constexpr Duration kAfterAStop = std::chrono::seconds(5);  // a person waits, or a machine goes away

}  // namespace

// Local steps are in no model but the worker's until they are pushed. So all workers are called in
// once more before the model is saved.
void Coordinator::begin_last_merge(const StopRequested& stop) {
  if (!stops_later_ || stops_later_->exit_code == ExitCode::Ok) stops_later_ = stop;
  const Time until = now_ + (stop.exit_code == ExitCode::Ok ? kAfterTheScript : kAfterAStop);
  reminded_ = now_;
  last_merge_until_ = std::min(until, last_merge_until_.value_or(until));
  for (std::uint32_t w = 0; w < workers_.size(); ++w) {
    WorkerState& worker = workers_[w];
    if (worker.place == Place::Released) {
      worker.lease.local_steps = 1;
      send_samples(WorkerId{w}, worker.lease);
    }
    if (worker.next) {
      worker.next->local_steps = 1;
      send_samples(WorkerId{w}, *worker.next);
    }
  }
}

// The news of the first script's end may overtake the news of its last step. Its worker says
// goodbye once it has pushed everything.
bool Coordinator::has_unpushed_steps(WorkerId id) const {
  const WorkerState& worker = workers_[id.value];
  const bool has_ended =
      options_.own_steps && id.value == 0 && stops_later_->exit_code == ExitCode::Ok;
  return worker.used > 0 || (has_ended && worker.pushed > 0);
}

// Workers that have nothing to push, or are late, leave the policy. Then the policy applies the
// pushes of the others.
void Coordinator::end_if_merged() {
  while (state_ == State::Training) {
    std::optional<WorkerId> found;
    for (std::uint32_t w = 0; w < workers_.size(); ++w) {
      const Place place = workers_[w].place;
      if (place != Place::Released && place != Place::Away) continue;
      found = WorkerId{w};
      if (place == Place::Away || !has_unpushed_steps(*found) || now_ >= *last_merge_until_)
        continue;
      if (remind()) {
        log(Level::Warning, cat("waiting for the last steps of worker ", w, ", for up to ",
                                seconds_text(*last_merge_until_ - now_)));
      }
      return;
    }
    if (!found) return begin_end(stops_later_->exit_code, stops_later_->why);
    const WorkerState& worker = workers_[found->value];
    if (worker.place == Place::Away) {
      give_up(*found);
      continue;
    }
    if (worker.used > 0) {
      log(Level::Warning,
          cat("worker ", *found, " is late: the saved model lacks its last ", worker.used, unit()));
    }
    const PushId push{*found, worker.lease.incarnation, worker.lease.step};
    protocol::Decide decide;
    drop(push, decide);
    take_back_samples(*found);
    issue(std::move(decide));
    send(worker_node(*found), protocol::Dropped{push});
    drain(*found);
  }
}

void Coordinator::begin_end(ExitCode exit_code, const std::string& why) {
  if (state_ < State::Training) return end(exit_code, why);  // there is nothing to save yet
  if (state_ != State::Training) return;
  state_ = State::Saving;
  stats_.phase = Phase::Finishing;
  stats_.failure = is_failure(exit_code) ? why : "";
  ending_since_ = now_;
  end_code_ = exit_code;
  end_why_ = why;
  record_metrics();
  protocol::Decide decide;
  begin_checkpoint(decide);
  issue(std::move(decide));
  log(Level::Info, cat("training ends: ", why));
}

// Of the saved version, unless it was asked for before. Those that wait are skipped.
void Coordinator::ask_for_the_last_evaluation() {
  if (const auto open = evaluations_.make_last(stats_.version)) return send(kEvaluator, *open);
  const bool is_measured =
      !stats_.evaluations.empty() && stats_.evaluations.back().version == stats_.version;
  if (!roster_.evaluator().in || is_measured) return;
  protocol::Decide decide;
  ask_evaluation(decide, true);
  issue(std::move(decide));
}

// The accuracy that is shown belongs to the model that was saved: so the evaluator is waited for as
// long as it works, and for a while if it is still starting, or starts again.
void Coordinator::finish_if_measured() {
  if (state_ != State::Measuring || writing_ > 0) return;
  if (end_code_ != ExitCode::Ok) return end(end_code_, end_why_);
  if (stops_later_) return end(stops_later_->exit_code, stops_later_->why);
  const auto is_saved = [&](const EvaluationStats& each) { return each.version == stats_.saved; };
  const bool measured = std::ranges::any_of(stats_.evaluations, is_saved);
  const bool awaited = options_.evaluator && !evaluator_gone_;
  if (!measured && awaited) {
    const bool works = roster_.evaluator().in;
    if (works && remind()) {
      log(Level::Info, cat("waiting for the last evaluation, for ",
                           fixed(to_seconds(now_ - ending_since_), 0), " s"));
    }
    if (works || now_ - ending_since_ <= options_.finish_deadline) return;
  }
  if (!measured && options_.evaluator) {
    log(Level::Warning, "the saved model was not evaluated: the evaluator or a server is gone");
  }
  end(ExitCode::Ok, end_why_);
}

void Coordinator::end(ExitCode exit_code, const std::string& why) {
  if (state_ == State::Done) return;
  if (state_ == State::Training) record_metrics();
  state_ = State::Done;
  stats_.phase = Phase::Done;
  events_.clear();
  stats_.failure = is_failure(exit_code) ? why : "";
  const auto tell = [&](NodeId node) {
    if (roster_.is_up(node)) send(node, protocol::Finish{exit_code, why});
  };
  for (std::uint32_t w = 0; w < options_.workers; ++w) tell(worker_node({w}));
  tell(kEvaluator);
  for (std::uint32_t s = 0; s < options_.servers; ++s) tell(server_node(s));
  log(exit_code == ExitCode::Ok ? Level::Info : Level::Error, cat("the run ends: ", why));
  out_.emplace_back(Stop{exit_code, why});
}

// ---- metrics.jsonl ----

void Coordinator::record_metrics() {
  recorded_ = now_;
  stats_.repeated = log_.repeated();
  const double seconds = to_seconds(since_start());
  nlohmann::ordered_json line;
  line["seconds"] = seconds;
  line["version"] = stats_.version;
  line["batches"] = (stats_.samples + options_.batch_size - 1) / options_.batch_size;
  if (!options_.batch_sizes.empty()) line["batches"] = nullptr;
  line["samples"] = stats_.samples;
  if (options_.own_steps) line["samples"] = nullptr;
  line["lr"] = stats_.lr;
  line["train_loss"] = stats_.train_loss;
  line["steps"] = nlohmann::ordered_json::array();
  line["wait_share"] = nlohmann::ordered_json::array();
  for (const WorkerStats& worker : stats_.workers) {
    line["steps"].push_back(worker.steps);
    line["wait_share"].push_back(seconds > 0 ? to_seconds(worker.waited) / seconds : 0);
  }
  out_.emplace_back(Record{Record::File::Metrics, line.dump()});
}

void Coordinator::record_evaluation(const EvaluationStats& evaluation) {
  nlohmann::ordered_json line;
  line["seconds"] = to_seconds(evaluation.at);
  line["version"] = evaluation.version;
  line["samples"] = evaluation.samples;
  line["test_accuracy"] = evaluation.accuracy;
  line["test_loss"] = evaluation.loss;
  out_.emplace_back(Record{Record::File::Metrics, line.dump()});
}

}  // namespace paceline::core
