#include "paceline/monitoring/report/observer/observer.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "paceline/base/json.h"
#include "paceline/base/printable.h"
#include "paceline/base/text.h"
#include "paceline/core/alerts.h"
#include "paceline/core/batch_split.h"
#include "paceline/lockstep/planner/choice.h"
#include "paceline/monitoring/report/estimate.h"
#include "paceline/monitoring/report/outdated.h"
#include "paceline/monitoring/report/run_state.h"
#include "paceline/monitoring/report/summary.h"

namespace paceline::monitoring {
namespace {

using StatsState = core::WorkerStats::State;

constexpr std::size_t kMaxLatestMetrics = 100;  // kPeerJson allows 128 keys.
constexpr std::uint64_t kMaxScriptSteps = 1ULL << 50U;
constexpr Duration kHarmlessFreeze = std::chrono::seconds(2);

double real(std::uint64_t count) { return static_cast<double>(count); }

std::optional<double> times(std::optional<double> value, double factor) {
  return value && factor > 0 ? std::optional(*value * factor) : std::nullopt;
}

// Once training is over, a rate is the mean over all of it.
std::optional<double> rate_of(const core::RunStats& stats, std::optional<double> recent,
                              double count) {
  if (stats.phase < core::Phase::Finishing) return recent;
  const double seconds = run_seconds(stats);
  return seconds > 0 ? std::optional(count / seconds) : std::nullopt;
}

double steps_of_all(const core::RunStats& stats) {
  double steps = 0;
  for (const core::WorkerStats& worker : stats.workers) steps += real(worker.steps);
  return steps;
}

// A batch without a gradient is not part of the run's mean loss, so its loss needs its own point.
std::optional<double> diverged_loss(const protocol::Message& message) {
  const auto* progress = std::get_if<protocol::Progress>(&message);
  if (progress == nullptr || progress->problem.empty() || std::isfinite(progress->loss)) return {};
  return static_cast<double>(progress->loss);
}

Json finite_or_null(double value) { return std::isfinite(value) ? Json(value) : Json(); }

// Returns a line for each step.
std::vector<std::string> lines_of(const std::vector<Point>& points) {
  std::map<std::uint64_t, Json> steps;
  for (const Point& point : points) {
    Json& line = steps[point.step];
    if (line.is_null()) line = {{"seconds", point.seconds}, {"step", point.step}};
    line["metrics"][point.name] = finite_or_null(point.value);
  }
  std::vector<std::string> lines;
  for (const auto& [step, line] : steps) lines.push_back(line.dump());
  return lines;
}

}  // namespace

Observer::Observer(Options options)
    : options_(std::move(options)),
      began_(options_.before.began),
      alerts_(options_.before.status),
      partitions_(options_.before.status),
      stalls_(options_.before.status),
      checkpoints_(
          static_cast<std::uint64_t>(number(options_.before.status, "checkpoints").value_or(0))) {
  const Json& before = options_.before.status;
  for (const auto& [name, value] : field(before, "metrics").items()) {
    metrics_[name] = as_number(value).value_or(std::nan(""));
  }
  if (const auto age = number(before, "checkpoint_age_seconds")) {
    saved_ = options_.before.seconds - *age;
  }
}

// ---- what the coordinator hears and says ----

bool Observer::on_input(Time now, const core::Input& input, const core::RunStats& stats) {
  add_workers(now, stats);
  note_incidents(stats);
  last_input_ = now;
  const auto* received = std::get_if<core::Received>(&input);
  const auto* telemetry = received ? std::get_if<protocol::Telemetry>(&received->message) : nullptr;
  if (received && received->from.role == Role::Worker && received->from.index < workers_.size()) {
    const std::uint32_t rank = received->from.index;
    WorkerWatch& worker = workers_[rank];
    worker.on_received(to_seconds(now), received->message);
    if (const auto loss = diverged_loss(received->message)) diverged_loss_ = loss;
    if (telemetry && (worker.is_admitted() || stats.workers[rank].state != StatsState::Out)) {
      take(now, rank, *telemetry);
    }
  }
  if (telemetry && received->from.role == Role::Server && received->from.index == 0)
    servers_place_ = valid_text(telemetry->device, protocol::kMaxMetricName);
  if (telemetry == nullptr) lanes_.on_input(now, input);
  return telemetry == nullptr;
}

void Observer::on_output(Time now, const core::Output& output) {
  lanes_.on_output(now, output);
  const auto* send = std::get_if<core::Send>(&output);
  if (send != nullptr && send->to.role == Role::Worker && send->to.index < workers_.size()) {
    workers_[send->to.index].on_sent(to_seconds(now), *send);
  }
}

// The training has stood still, and the workers' messages may still be unread.
void Observer::on_freeze(Time now, Duration length) {
  if (length <= kHarmlessFreeze) return;
  forecast_.restart();
  for (WorkerWatch& worker : workers_) worker.forgive_silence(to_seconds(now));
}

void Observer::add_workers(Time now, const core::RunStats& stats) {
  while (workers_.size() < stats.workers.size()) {
    // In a large run, this host may have known only its own workers.
    workers_.emplace_back(to_seconds(now), find_worker(options_.before.status, workers_.size()));
  }
}

void Observer::take(Time now, std::uint32_t rank, const protocol::Telemetry& telemetry) {
  workers_[rank].take(telemetry);
  // The run ends with the script of worker 0, so that script has the last word.
  const bool is_main = rank == 0 || !workers_.front().is_present();
  for (const auto count : {&protocol::Telemetry::total_steps, &protocol::Telemetry::epoch_steps,
                           &protocol::Telemetry::first_step, &protocol::Telemetry::step_batches}) {
    const bool is_known = telemetry.*count > 0 && telemetry.*count <= kMaxScriptSteps;
    if (is_known && (is_main || script_.*count == 0)) script_.*count = telemetry.*count;
  }
  if (is_main && telemetry.step_batches > 0) {  // A script may turn out to leave its epochs early.
    if (telemetry.total_steps == 0) script_.total_steps = 0;
    if (telemetry.epoch_steps == 0) script_.epoch_steps = 0;
  }
  std::vector<protocol::Metric> metrics;
  for (const protocol::Metric& metric : telemetry.metrics) {
    if (metric.name.empty() || !(metric.weight > 0 && metric.weight < real(kMaxScriptSteps)))
      continue;
    metrics.push_back(metric);
    metrics.back().name = valid_text(metric.name, kMaxPointName);
  }
  means_.add(rank, metrics, to_seconds(now));
}

// ---- progress ----

std::uint64_t Observer::batches_per_step(const core::RunStats& stats) const {
  return std::max<std::uint64_t>(script_.step_batches, stats.batches_per_step);
}

Observer::Progress Observer::progress_of(const core::RunStats& stats) const {
  const store::RunSpec& config = options_.config;
  const std::uint64_t used = stats.samples.applied + stats.samples.skipped;
  Progress progress;
  if (!config.is_script()) {
    progress = {.step = step_at(config, stats, used), .done = real(used)};
    if (stats.samples.budget == 0) return progress;
    progress.end = real(stats.samples.budget);
    progress.total = step_at(config, stats, stats.samples.budget);
    return progress;
  }
  const auto step_after = [&](std::uint64_t batches) {
    return script_.first_step + batches / batches_per_step(stats);
  };
  progress.step = step_after(stats.lockstep ? std::max(stats.version, used) : used);
  progress.done = real(progress.step);
  // A script that has passed the end that it named has another end.
  if (real(script_.total_steps) * 1.01 + 1 >= progress.done && script_.total_steps > 0) {
    progress.total = script_.total_steps;
  }
  for (const std::uint64_t budget : {stats.samples.budget, config.train.samples.value_or(0)}) {
    const std::uint64_t end = std::max<std::uint64_t>(step_after(budget), 1);
    if (budget > 0) progress.total = std::min(progress.total.value_or(end), end);
  }
  if (progress.total) progress.end = real(*progress.total);
  return progress;
}

// The statistics have last changed with the input before, so the step is still that of the change.
void Observer::note_incidents(const core::RunStats& stats) {
  const std::uint64_t step = progress_of(stats).step;
  stalls_.watch(last_input_, stats, step);
  if (stats.training) alerts_.note_failures(stats.failures, step);
}

void Observer::note_presence(Time now, const core::RunStats& stats) {
  const double seconds = to_seconds(now);
  for (std::uint32_t rank = 0; rank < stats.workers.size(); ++rank) {
    WorkerWatch& worker = workers_[rank];
    if (worker.set_present(stats.workers[rank].state != StatsState::Out)) {
      forecast_.restart();
      if (!worker.is_present()) means_.remove(rank);
    }
    if (stats.workers[rank].state == StatsState::Idle) means_.mark_idle(rank);
    if (stats.training && worker.is_present()) worker.measure(seconds, stats.workers[rank]);
  }
}

void Observer::measure(Time now, const core::RunStats& stats, const Progress& progress) {
  const double seconds = to_seconds(now);
  if (!stats.training) return;
  if (partitions_.is_waiting()) {  // The wait must not lower the speeds after it.
    applied_ = worker_steps_ = {};
    return forecast_.restart();
  }
  applied_.update(seconds, real(stats.samples.applied));
  worker_steps_.update(seconds, steps_of_all(stats));
  // A jump of `first_step` is not training, so the forecast counts from the run's own start.
  forecast_.update(seconds, progress.done - real(script_.first_step), real(script_.epoch_steps));
}

// ---- frames ----

Frame Observer::frame(Time now, const core::RunStats& stats,
                      const std::vector<std::string>& hosts) {
  add_workers(now, stats);
  for (std::size_t rank = 0; rank < std::min(hosts.size(), workers_.size()); ++rank)
    workers_[rank].name_host(hosts[rank]);
  has_trained_ = has_trained_ || stats.training;
  if (began_ == 0 && stats.training) began_ = options_.epoch + to_seconds(stats.started);
  Frame frame{.began = began_, .seconds = began_ != 0 ? to_seconds(now - stats.started) : 0};
  const Progress progress = progress_of(stats);
  note_incidents(stats);
  note_presence(now, stats);
  if (began_ != 0) {
    lanes_.drain_into(frame, stats);
    add_points(frame, stats, progress.step);
  }
  watch_silence(now, frame.seconds, stats);
  watch_loss(frame);
  watch_checkpoints(frame.seconds, stats);
  partitions_.watch(frame.seconds, to_seconds(now - stats.last_applied), stats, alerts_);
  measure(now, stats, progress);
  frame.status = status_of(now, frame.seconds, stats, progress);
  watch_network(frame, stats);
  add_speed_points(frame, progress.step);

  std::vector<AlertLog::Worker> workers;
  const auto in_frame = [&](double at) { return began_ != 0 ? at - to_seconds(stats.started) : 0; };
  for (std::uint32_t rank = 0; rank < stats.workers.size(); ++rank) {
    const std::optional<double> joined = workers_[rank].joined();
    workers.push_back({name_of(stats, rank), text(frame.status["workers"][rank], "machine"),
                       joined ? std::optional(std::max(0.0, in_frame(*joined))) : std::nullopt,
                       in_frame(workers_[rank].added())});
  }
  frame.status["alerts"] = alerts_.to_json(frame.seconds, stats, workers);
  return frame;
}

void Observer::add_points(Frame& frame, const core::RunStats& stats, std::uint64_t step) {
  const double started = to_seconds(stats.started);
  frame.points = stats.phase == core::Phase::Done ? means_.take_all()
                                                  : means_.take(started + frame.seconds, step);
  for (Point& point : frame.points) point.seconds = std::max(0.0, point.seconds - started);
  for (std::string& line : lines_of(frame.points)) lines_.push_back(std::move(line));
  if (!options_.config.is_script()) add_model_points(frame, stats, step);
  for (const Point& point : frame.points) {
    if (metrics_.size() < kMaxLatestMetrics || metrics_.contains(point.name) ||
        point.name == "loss") {
      metrics_[point.name] = point.value;
    }
  }
}

void Observer::add_model_points(Frame& frame, const core::RunStats& stats, std::uint64_t step) {
  const std::uint64_t plotted = std::exchange(plotted_samples_, stats.samples.applied);
  if (const std::optional<double> loss = std::exchange(diverged_loss_, std::nullopt)) {
    frame.points.push_back({"loss", step, frame.seconds, *loss});
  } else if (stats.training && stats.pushes.applied > 0 && stats.samples.applied > plotted &&
             stats.samples.applied > stats.samples.before) {
    const double seconds = to_seconds(stats.last_applied - stats.started);
    frame.points.push_back({"loss", step, seconds, stats.train_loss});
    frame.points.push_back({"lr", step, seconds, stats.lr});
  }
  // An earlier coordinator has plotted the evaluations that it passed on.
  if (!evaluations_) evaluations_ = options_.before.began != 0 ? stats.evaluations.size() : 0;
  for (; *evaluations_ < stats.evaluations.size(); ++*evaluations_) {
    const core::EvaluationStats& each = stats.evaluations[*evaluations_];
    const std::uint64_t at_step = step_at(options_.config, stats, each.samples);
    if (each.accuracy)
      frame.points.push_back({"test_accuracy", at_step, to_seconds(each.at), *each.accuracy});
    if (each.loss) frame.points.push_back({"test_loss", at_step, to_seconds(each.at), *each.loss});
  }
}

// If a script logs a metric with one of these names, its values count.
void Observer::add_speed_points(Frame& frame, std::uint64_t step) {
  constexpr double kApart = 2;
  const Json& status = frame.status;
  if (field(status, "phase") != "training" || frame.seconds - speed_plotted_ < kApart) return;
  speed_plotted_ = frame.seconds;
  const auto plot = [&](const char* name) {
    const std::optional<double> value = number(status, name);
    if (value && !metrics_.contains(name))
      frame.points.push_back({name, step, frame.seconds, *value});
  };
  plot(number(status, "samples_per_second") ? "samples_per_second" : "steps_per_second");
  if (workers_.size() > 1) plot("speedup");
}

// ---- the status ----

Json Observer::status_of(Time now, double seconds, const core::RunStats& stats,
                         const Progress& progress) {
  const store::RunSpec& config = options_.config;
  const Json start = parse_json_or_null(stats.start, kPeerJson);
  const double batch_samples = samples_in_batch(config, stats);
  const bool is_over = stats.phase >= core::Phase::Finishing;
  const std::string& policy = config.sync.policy;
  const auto loss = metrics_.find(metrics_.contains("loss") ? "loss" : "backward_loss");
  Json workers = workers_json(now, stats, batch_samples);

  Json status;
  status["run"] = options_.run;
  status["protocol"] = protocol::kProtocolVersion;
  status["phase"] = to_string(stats.phase);
  status["seconds"] = is_over ? training_seconds(stats) : seconds;
  status["version"] = stats.version;
  status["policy"] = has_servers(config, stats) ? Json(policy) : Json();
  status.update(training_json(config, with_host_names(stats, workers),
                              loss != metrics_.end() ? std::optional(loss->second) : std::nullopt));
  if (!stats.lockstep) {
    status["reason"] = policy_reason(policy, config.code.scheme != "none");
    status["stalls"] = stalls_.to_json();
  }
  status["servers_compute_on"] = or_null(servers_place_);
  status["min_hosts"] = config.cluster.min_machines;
  // A run that resumes knows only its batches, until a script says how many make a step.
  const bool is_unknown =
      config.is_script() && !has_trained_ && script_.step_batches == 0 && progress.step > 0;
  status["step"] = is_unknown ? Json() : Json(progress.step);
  status["batches_per_step"] = batches_per_step(stats);
  status["total_steps"] = or_null(progress.total);
  status["progress"] = progress.end ? Json(std::min(1.0, progress.done / *progress.end)) : Json();
  const std::optional<double> pace = forecast_.seconds_per_step();
  const bool has_forecast = pace && progress.end && stats.phase == core::Phase::Training;
  status["seconds_left"] =
      has_forecast ? Json(*pace * std::max(0.0, *progress.end - progress.done)) : Json();
  // A new coordinator first has to find out where the run stands.
  if (began_ != 0 && !has_trained_) {
    for (const char* name :
         {"version", "speedup", "batches", "samples", "step", "total_steps", "progress"}) {
      status[name] = field(options_.before.status, name);
    }
  }
  status["metrics"] = Json::object();
  for (const auto& [name, value] : metrics_) status["metrics"][name] = finite_or_null(value);
  status["parameter_count"] = stats.model.parameter_count;
  status["checkpoints"] = stats.checkpoints.written;
  status["checkpoint_age_seconds"] = saved_ ? Json(seconds - *saved_) : Json();
  status["checkpoint_problem"] = stats.checkpoints.problem;
  status["batching"] = field(start, "batching");
  if (status["batching"].is_object())  // A resumed script must divide its steps as before.
    status["batching"]["positions"] =
        field(start, config.is_lockstep() ? "units" : "batch_positions");
  status["workers"] = std::move(workers);
  status["partitions"] = partitions_.to_json(stats, field(status, "workers"));
  status["partition_wait_seconds"] = partitions_.waited_seconds();
  add_speed(status, stats, batch_samples);
  status["time"] = time_json(stats);
  status["advice"] = or_null(advice(status, settings_of(stats)));
  if (partitions_.is_waiting()) mark_as_waiting(status);
  return status;
}

// A worker states only the plain name of its host, which another host may have too.
std::string Observer::name_of(const core::RunStats& stats, std::uint32_t rank) const {
  const std::string& host = workers_[rank].host();
  if (host.empty() || stats.workers[rank].machine.empty()) return core::name_of(stats, {rank});
  return cat("worker ", rank, " on ", printable(host));
}

Json Observer::workers_json(Time now, const core::RunStats& stats, double batch_samples) const {
  constexpr const char* kStates[] = {"out",  "waiting", "computing",  "done",
                                     "idle", "late",    "catching_up"};
  const double global_batch = stats.lockstep ? real(stats.lockstep->global_batch) : 0;
  const double batch_positions =
      stats.lockstep ? global_batch : real(core::BatchSplit::of(stats.start).positions);
  const double position_samples = !options_.config.is_script() ? 1
                                  : batch_positions > 0        ? batch_samples / batch_positions
                                                               : 0;
  const auto host_of = [&](std::size_t rank) -> const std::string& {
    const std::string& host = workers_[rank].host();
    return host.empty() ? stats.workers[rank].machine : host;
  };
  double positions = 0;
  std::map<std::string, std::size_t> workers_on;
  for (std::size_t rank = 0; rank < stats.workers.size(); ++rank) {
    positions += real(stats.workers[rank].applied.samples);
    ++workers_on[host_of(rank)];
  }

  Json all = Json::array();
  for (std::uint32_t rank = 0; rank < stats.workers.size(); ++rank) {
    const core::WorkerStats& its = stats.workers[rank];
    const WorkerWatch& watch = workers_[rank];
    const std::string& host = host_of(rank);
    WorkerWatch::Rates rates = watch.rates();
    if (its.state == StatsState::Idle || its.state == StatsState::Late) rates = {0.0, 0.0, 0.0};
    const auto steps = rate_of(stats, rates.steps, real(its.steps));
    const auto busy = rate_of(stats, rates.busy, to_seconds(its.busy));
    const auto trained = rate_of(stats, rates.positions, real(its.applied.samples));

    Json worker;
    worker["rank"] = rank;
    worker["host"] = host;
    worker["machine"] = host.empty()           ? cat("worker ", rank)
                        : workers_on[host] > 1 ? cat(host, " #", rank)
                                               : host;
    worker["state"] = kStates[static_cast<std::size_t>(its.state)];
    worker["present"] = watch.is_present();
    worker["share"] = global_batch > 0 ? Json(real(its.share) / global_batch) : Json();
    worker["limit"] = its.limit > 0 ? Json(its.limit) : Json();
    worker["idle"] = its.state == StatsState::Idle;
    worker["steps"] = its.steps;
    worker["pushed_bytes"] = its.pushed_bytes;
    worker["steps_per_second"] = or_null(steps);
    worker["steps_per_second_alone"] =
        !stats.lockstep && steps > 0 && busy > 0 ? Json(*steps / *busy) : Json();
    worker["samples_per_second"] = or_null(times(trained, position_samples));
    worker["samples_share"] = positions > 0 ? Json(real(its.applied.samples) / positions) : Json();
    worker.update(watch.to_json(to_seconds(now)));
    // Telemetry comes only once a second, and the end of a run does not wait for it.
    if (real(its.pushed_bytes) > number(worker, "sent_bytes").value_or(0))
      worker["sent_bytes"] = its.pushed_bytes;
    worker["seconds"] = worker_states_json(totals_of(rank));
    all.push_back(std::move(worker));
  }
  return all;
}

void Observer::add_speed(Json& status, const core::RunStats& stats, double batch_samples) const {
  const store::RunSpec& config = options_.config;
  const std::uint64_t applied =
      stats.samples.applied - std::min(stats.samples.before, stats.samples.applied);
  const auto positions = rate_of(stats, applied_.per_second(), real(applied));
  const auto worker_steps = rate_of(stats, worker_steps_.per_second(), steps_of_all(stats));
  const double step_positions =
      real(batches_per_step(stats) * (config.is_script() ? 1 : config.train.batch_size));
  double parts = 0;
  for (const Json& worker : status["workers"]) {
    parts += number(worker, "steps_per_second_alone").value_or(0);
  }
  status["steps_per_second"] = or_null(times(positions, 1 / step_positions));
  status["samples_per_second"] = or_null(times(positions, config.is_script() ? batch_samples : 1));
  status["sum_of_parts"] =
      parts > 0 && worker_steps ? Json(std::min(1.0, *worker_steps / parts)) : Json();
}

StateSeconds Observer::totals_of(std::uint32_t rank) const {
  return workers_[rank].with_earlier(lanes_.totals(rank));
}

// A machine that joins again gets new ranks. Its old ranks count as away only until then.
Json Observer::time_json(const core::RunStats& stats) const {
  StateSeconds all{};
  for (std::uint32_t rank = 0; rank < stats.workers.size(); ++rank) {
    StateSeconds totals = totals_of(rank);
    double& away = totals[static_cast<std::size_t>(WorkerState::Away)];
    const std::string& machine = stats.workers[rank].machine;
    const bool has_left = !workers_[rank].is_present() && !machine.empty();
    for (std::uint32_t later = rank + 1; has_left && later < stats.workers.size(); ++later) {
      const double since_joining = sum_of(totals_of(later));
      if (stats.workers[later].machine != machine || since_joining == 0 || since_joining > away)
        continue;
      away -= since_joining;
      break;
    }
    std::ranges::transform(all, totals, all.begin(), std::plus());
  }
  return sum_of(all) > 0 ? worker_states_json(all, 1 / sum_of(all)) : Json();
}

AdviceSettings Observer::settings_of(const core::RunStats& stats) const {
  const store::RunSpec& config = options_.config;
  return {.is_script = config.is_script(),
          .has_network = stats.workers.size() > config.cluster.workers};
}

// ---- conditions that are alerts ----

void Observer::watch_silence(Time now, double seconds, const core::RunStats& stats) {
  const double model_bytes = sizeof(float) * real(stats.model.parameter_count);
  for (std::uint32_t rank = 0; rank < stats.workers.size(); ++rank) {
    WorkerWatch& worker = workers_[rank];
    const StatsState state = stats.workers[rank].state;
    const bool is_awaited = stats.phase == core::Phase::Training && state != StatsState::Late &&
                            state != StatsState::CatchingUp;
    if (!is_awaited) worker.forgive_silence(to_seconds(now));
    if (!worker.is_silent(to_seconds(now), model_bytes)) {
      alerts_.clear("silent", rank);
      continue;
    }
    alerts_.raise(
        {"silent", rank, cat(name_of(stats, rank), " has stopped answering"),
         cat("Check that machine and its network. After ",
             fixed(options_.config.cluster.lost_after, 0), " s of silence ",
             stats.partitions.empty()
                 ? "the others go on without it"
                 : "it counts as lost. The run waits if no other host has its partitions"),
         seconds});
  }
}

void Observer::watch_loss(const Frame& frame) {
  constexpr double kRecovery = 10;  // seconds
  for (const Point& point : frame.points) {
    if (point.name != "loss") continue;
    if (std::isfinite(point.value)) {
      if (frame.seconds - diverged_ >= kRecovery) alerts_.clear("loss");
      continue;
    }
    diverged_ = frame.seconds;
    if (alerts_.is_active("loss")) continue;
    alerts_.raise({.kind = "loss",
                   .text = cat("the loss is ", std::isnan(point.value) ? "NaN" : "infinite",
                               " at step ", point.step),
                   .fix = "If it stays so, stop the run, lower the learning rate, and start again",
                   .at = frame.seconds});
  }
}

// The problem is empty while the next checkpoint is on its way, so only a success ends the alert.
void Observer::watch_checkpoints(double seconds, const core::RunStats& stats) {
  if (stats.checkpoints.written > std::exchange(checkpoints_, stats.checkpoints.written)) {
    saved_ = seconds;
    alerts_.clear("checkpoint");
  }
  const std::string& problem = stats.checkpoints.problem;  // It includes its own fix.
  if (problem.empty()) return;
  alerts_.raise({.kind = "checkpoint",
                 .text = cat("the last checkpoint was not written: ", problem),
                 .fix = "Training continues, and the run tries again at the next checkpoint",
                 .at = seconds});
}

// The network is the limit if the workers of other machines send for more than half of their time.
// They must do so for half a minute, and train too. So the first copy of the model does not count.
void Observer::watch_network(const Frame& frame, const core::RunStats& stats) {
  constexpr double kApart = 5;
  constexpr std::size_t kPeriods = 6;
  if (stats.phase != core::Phase::Training) return spent_.clear();
  if (!spent_.empty() && frame.seconds - spent_.back().seconds < kApart) return;
  Spent& last = spent_.emplace_back(Spent{frame.seconds, {}});
  for (std::uint32_t rank = options_.config.cluster.workers; rank < stats.workers.size(); ++rank) {
    last.workers.push_back(lanes_.totals(rank));
  }
  last.is_cut_off = !last.workers.empty() && stats.lockstep &&
                    stats.lockstep->mode == protocol::Mode::Alone &&
                    stats.lockstep->reason.find(lockstep::kNetworkObstacle) != std::string::npos;
  if (spent_.size() > kPeriods + 1) spent_.pop_front();
  if (spent_.size() <= kPeriods) return;

  double sending = 0;
  double computing = 0;
  double all = 0;
  bool is_steady = true;  // They have sent in each period.
  for (std::size_t period = 1; period < spent_.size(); ++period) {
    StateSeconds added{};
    for (std::size_t w = 0; w < spent_[period - 1].workers.size(); ++w) {
      for (std::size_t i = 0; i < kWorkerStates; ++i) {
        added[i] += spent_[period].workers[w][i] - spent_[period - 1].workers[w][i];
      }
    }
    const auto [computed, sent, waited, away, late, caught_up] = added;
    is_steady = is_steady && sent > 0;
    sending += sent;
    computing += computed;
    all += computed + sent + waited + late + caught_up;
  }
  // Now and then the run tries the other workers again.
  const auto cut_off =
      static_cast<std::size_t>(std::ranges::count(spent_, true, &Spent::is_cut_off));
  if (cut_off >= kPeriods) {
    alerts_.raise({.kind = "network",
                   .text = "the network is the limit: one worker alone is faster than all together",
                   .fix = "Try a faster network, or a larger batch, which changes the training",
                   .at = frame.seconds});
  } else if (is_steady && computing > 0 && sending > all / 2) {
    alerts_.raise({.kind = "network",
                   .text = cat("the network is the limit: the other machines send and receive ",
                               fixed(100 * sending / all, 0), "% of the time"),
                   .fix = cat("Try ", how_to_send_less(settings_of(stats))),
                   .at = frame.seconds});
  } else if (sending <= all / 3 && cut_off == 0) {
    alerts_.clear("network");
  }
}

}  // namespace paceline::monitoring
