#include "paceline/monitoring/report/summary.h"

#include <algorithm>
#include <cmath>
#include <filesystem>
#include <utility>

#include <nlohmann/json.hpp>

#include "paceline/base/json.h"
#include "paceline/base/printable.h"
#include "paceline/base/text.h"
#include "paceline/compression/compressor.h"
#include "paceline/core/alerts.h"
#include "paceline/core/verdict.h"
#include "paceline/monitoring/report/json_field.h"
#include "paceline/monitoring/report/scores.h"
#include "paceline/monitoring/report/stalls.h"

namespace paceline::monitoring {
namespace {

// Returns the time from the first release to the last update, if there was an update.
std::optional<double> seconds_of(const core::RunStats& stats) {
  if (stats.pushes.applied == 0 && stats.samples.applied <= stats.samples.before)
    return std::nullopt;
  return to_seconds(stats.last_applied - stats.started);
}

Json staleness_json(const core::RunStats& stats) {
  if (stats.pushes.staleness.empty()) return {{"p50", nullptr}, {"p95", nullptr}, {"max", nullptr}};
  return {{"p50", core::quantile(stats.pushes.staleness, 0.5)},
          {"p95", core::quantile(stats.pushes.staleness, 0.95)},
          {"max", stats.pushes.staleness.rbegin()->first}};
}

// Only the observer knows how a script counts its steps, so its alert has the run's step.
Json step_of(const core::Failure& failure, const Json& status) {
  for (const Json& alert : list(status, "alerts")) {
    if (field(alert, "kind") == "lost" && field(alert, "rank") == failure.node.index &&
        number(alert, "at_seconds") == to_seconds(failure.at))
      return field(alert, "step");
  }
  return nullptr;
}

Json machine_of(const core::Failure& failure, const Json& status) {
  for (const Json& worker : list(status, "workers")) {
    if (field(worker, "rank") == failure.node.index) return field(worker, "machine");
  }
  return nullptr;
}

Json failure_json(const core::Failure& failure, const Json& status) {
  const bool is_worker = failure.node.role == Role::Worker;
  return {{"role", to_string(failure.node.role)},
          {"rank", failure.node.index},
          {"cause", to_string(failure.cause)},
          {"signal", failure.signal == 0 ? Json(nullptr) : Json(failure.signal)},
          {"exit_code", failure.exit_code == 0 ? Json(nullptr) : Json(failure.exit_code)},
          {"machine", is_worker ? machine_of(failure, status) : Json(nullptr)},
          {"at_seconds", to_seconds(failure.at)},
          {"at_step", is_worker ? Json(failure.at_step) : Json(nullptr)},
          {"step", is_worker ? step_of(failure, status) : Json(nullptr)},
          {"text", or_null(failure.text)}};
}

Json layer_json(const core::LayerStats& layer) {
  return {{"name", printable(layer.name)},
          {"shape", {layer.shape.rows, layer.shape.columns}},
          {"rank", layer.rank > 0 ? Json(layer.rank) : Json()},
          {"bytes", sizeof(float) * layer.floats}};
}

Json bytes_json(const store::RunSpec& config, const core::RunStats& stats) {
  const core::ByteCounts& bytes = stats.bytes;
  const auto saved = static_cast<std::int64_t>(bytes.plain - bytes.pushed - bytes.pulled);
  const bool has_quantized =
      std::ranges::count(stats.pushes.differences, "quantization", &core::Difference::kind) > 0;
  const bool may_save =
      config.code.scheme != "none" || is_quantized(bytes.compression) || has_quantized;
  return {{"pushed", bytes.pushed},
          {"pulled", bytes.pulled},
          {"saved", may_save ? Json(saved) : Json()}};
}

Json skipped_json(const core::Skipped& batch) {
  return {{"begin", batch.begin},
          {"count", batch.count},
          {"worker", batch.worker.value},
          {"step", batch.step},
          {"why", batch.why}};
}

// Returns the evaluation of the saved model, or else the last evaluation.
const core::EvaluationStats* last_evaluation(const core::RunStats& stats) {
  if (stats.evaluations.empty()) return nullptr;
  const auto saved = std::ranges::find_if(
      stats.evaluations, [&](const auto& each) { return each.version == stats.model.saved; });
  return saved == stats.evaluations.end() ? &stats.evaluations.back() : &*saved;
}

std::string why_not_measured(const store::RunSpec& config, const core::RunStats& stats,
                             ExitCode exit_code) {
  if (!config.train.evaluate) return "train.evaluate is false";
  for (auto each = stats.failures.rbegin(); each != stats.failures.rend(); ++each) {
    if (each->node == kEvaluator) return cat("the evaluator was lost: ", each->text);
  }
  return exit_code == ExitCode::Ok ? "the evaluator did not answer" : "the run ended early";
}

// Says why a better model than `outcome.best` may have existed.
std::string why_best_is_uncertain(const store::RunSpec& config, const core::RunStats& stats,
                                  const RunOutcome& outcome) {
  if (config.train.patience == 0) return {};
  const core::EvaluationStats* const last = last_evaluation(stats);
  const core::EvaluationStats* const kept = outcome.best ? &*outcome.best->evaluation : last;
  const auto& remote = outcome.remote_best;
  if (remote && !(kept != nullptr && kept->loss && *kept->loss <= remote->loss)) {
    return cat(printable(remote->machine), " has a better model, with a test loss of ",
               fixed(remote->loss, 4),
               ". This machine has no copy. Copy checkpoints/best.safetensors from the run's "
               "folder on that machine");
  }
  if (kept == nullptr) return {};
  const core::EvaluationStats* lowest = kept;
  for (const core::EvaluationStats& each : stats.evaluations) {
    if (each.loss && std::isfinite(*each.loss) && each.loss < lowest->loss) lowest = &each;
  }
  if (lowest != kept) {
    return cat("the model after ", lowest->samples, " samples had a lower test loss, ",
               fixed(*lowest->loss, 4), ", but this machine does not have its file");
  }
  const bool is_last_measured = last != nullptr && last->version == stats.model.saved;
  if (!outcome.best || is_last_measured || outcome.exit_code != ExitCode::Ok) return {};
  return cat("the last model was not compared with the best one: ",
             why_not_measured(config, stats, outcome.exit_code));
}

Json best_json(const core::Checkpoint& best) {
  const double epoch = static_cast<double>(best.samples) / static_cast<double>(best.dataset_size);
  return {{"samples", best.samples}, {"epoch", epoch}};
}

std::string path_in(const std::filesystem::path& folder, const std::filesystem::path& file) {
  return file.lexically_proximate(folder).string();
}

// Returns the fields about the run's result. That is its best model if it has one.
Json model_json(const store::RunSpec& config, const core::RunStats& stats,
                const RunOutcome& outcome) {
  const core::Checkpoint* const best = outcome.best.get();
  const core::EvaluationStats* const evaluation =
      best ? &*best->evaluation : last_evaluation(stats);
  const bool is_saved = !outcome.saved.model.empty();
  const auto last_file =
      store::RunFolder{outcome.saved.elsewhere}.checkpoints() / outcome.saved.model;
  const Json last = is_saved ? Json(last_file.string()) : Json();
  const bool is_measured = evaluation != nullptr && evaluation->version == stats.model.saved;
  Json out;
  out["test_accuracy"] = evaluation == nullptr ? Json() : or_null(evaluation->accuracy);
  out["test_loss"] = evaluation == nullptr ? Json() : or_null(evaluation->loss);
  out.update(scores_json(outcome.data, evaluation));
  out["best"] = best ? best_json(*best) : Json();
  out["stopped_early"] = stats.model.has_stopped_early;
  out["best_problem"] = or_null(why_best_is_uncertain(config, stats, outcome));
  out["evaluated_version"] = evaluation == nullptr ? Json() : Json(evaluation->version);
  out["saved_version"] = best       ? Json(best->version)
                         : is_saved ? or_null(stats.model.saved)
                                    : Json();
  out["evaluation_problem"] = best || !is_saved || is_measured || config.is_script()
                                  ? Json()
                                  : Json(why_not_measured(config, stats, outcome.exit_code));
  out["model_file"] = best ? Json(path_in(outcome.folder, best->file)) : last;
  out["last_model_file"] = last;
  out["model_problem"] = is_saved ? Json() : or_null(outcome.saved.problem);
  out["optimizer_problem"] = or_null(stats.model.optimizer_problem);
  return out;
}

// Training never waits for the evaluator, which skips versions while it starts or is busy. Any
// skipped version before the first one at the target may have reached the target too.
std::string why_target_is_uncertain(const store::RunSpec& config, const core::RunStats& stats) {
  if (!config.train.target_accuracy) return {};
  core::EvaluationStats previous{.samples = stats.samples.before};
  std::optional<Time> from;
  Time until{};
  for (const core::EvaluationStats& each : stats.evaluations) {
    if (each.previous_due > previous.samples) {
      from = from.value_or(previous.at);
      until = each.at;
    }
    if (each.accuracy >= *config.train.target_accuracy) break;
    previous = each;
  }
  if (!from) return {};
  return cat(
      "the evaluator has skipped versions between ", fixed(to_seconds(*from), 1), " and ",
      fixed(to_seconds(until), 1),
      " s, which may have reached the target. Raise train.eval_every_samples, or free a core");
}

Json evaluation_json(const store::RunSpec& config, const core::RunStats& stats,
                     const core::EvaluationStats& evaluation) {
  return {{"seconds", to_seconds(evaluation.at)},
          {"samples", evaluation.samples},
          {"step", step_at(config, stats, evaluation.samples)},
          {"version", evaluation.version},
          {"accuracy", or_null(evaluation.accuracy)},
          {"loss", or_null(evaluation.loss)}};
}

// Returns the seconds that a user's stopwatch shows for a script's training.
double script_seconds(const core::RunStats& stats) {
  double seconds =
      std::max(seconds_of(stats).value_or(0), stats.lockstep ? stats.lockstep->times.run : 0);
  for (const core::WorkerStats& worker : stats.workers)
    seconds = std::max(seconds, worker.timing.run_seconds);
  return seconds;
}

// Alone, the fastest machine would make all steps, and also validate and save. The main script
// reports that side work, which counts at the fastest machine's speed. The side work is an
// estimate, so the sum of the workers' speeds limits the result.
std::optional<double> script_speedup_of(const core::RunStats& stats) {
  std::optional<double> fastest_step;
  double side_steps = 0;
  double steps_per_second = 0;  // of all workers together
  for (const core::WorkerStats& worker : stats.workers) {
    const double step = worker.cost.batch;
    if (step == 0) continue;
    fastest_step = std::min(fastest_step.value_or(step), step);
    steps_per_second += 1 / step;
    side_steps = std::max(side_steps, worker.timing.side_seconds / step);
  }
  const double seconds = script_seconds(stats);
  if (!fastest_step || seconds <= 0 || stats.samples.applied <= stats.samples.before) return {};
  const auto steps = static_cast<double>(stats.samples.applied - stats.samples.before);
  return std::min((steps + side_steps) / seconds, steps_per_second) * *fastest_step;
}

// Under a policy, this compares the times for the same samples. Stale gradients and fewer steps
// may cost learning, so that is only an upper bound.
std::optional<double> speedup_of(const store::RunSpec& config, const core::RunStats& stats) {
  if (stats.lockstep) return stats.lockstep->speedup;
  if (!core::could_train_alone(stats)) return std::nullopt;
  if (config.is_script()) return script_speedup_of(stats);
  const double seconds = seconds_of(stats).value_or(0);
  double fastest = 0;
  for (const core::WorkerStats& worker : stats.workers) {
    const auto samples = static_cast<double>(worker.steps * config.train.batch_size);
    // `busy` also counts steps that the run has not applied.
    const double busy = std::min(to_seconds(worker.busy), seconds);
    if (busy > 0) fastest = std::max(fastest, samples / busy);
  }
  const double alone = fastest * seconds;
  // Under a code a step has several batches, so a worker's steps do not show its speed.
  if (alone <= 0 || config.code.scheme != "none" || stats.batches_per_step > 1) return std::nullopt;
  return static_cast<double>(stats.samples.applied - stats.samples.before) / alone;
}

std::optional<std::uint64_t> samples_missing(const core::RunStats& stats) {
  if (!stats.lockstep) return std::nullopt;
  const core::LockstepStats& lockstep = *stats.lockstep;
  return lockstep.samples > 0 && lockstep.global_batch > 0
             ? lockstep.backlog * lockstep.samples / lockstep.global_batch
             : lockstep.backlog;
}

std::optional<std::uint64_t> samples_of(const store::RunSpec& config, const core::RunStats& stats) {
  if (!config.is_script()) return stats.samples.applied;
  if (!stats.lockstep || stats.lockstep->samples == 0) return std::nullopt;
  const std::uint64_t planned = stats.samples.applied * stats.lockstep->samples;
  return planned - std::min(planned, *samples_missing(stats));
}

std::uint64_t batches_of(const store::RunSpec& config, const core::RunStats& stats) {
  if (config.is_script()) return stats.samples.applied;
  return (stats.samples.applied + config.train.batch_size - 1) / config.train.batch_size;
}

Json machine_json(const core::WorkerStats& worker) { return or_null(worker.machine); }

Json links_json(const core::RunStats& stats) {
  return list_of(stats.workers, [](const core::WorkerStats& worker) -> Json {
    if (!worker.link) return nullptr;
    return {{"round_trip_seconds", worker.link->round_trip},
            {"bytes_per_second", worker.link->bytes_per_second}};
  });
}

// Describes the slowest link, if it is long or limits the run.
std::string links_text(const core::RunStats& stats) {
  core::LinkStats slowest{.bytes_per_second = HUGE_VAL};
  for (const core::WorkerStats& worker : stats.workers) {
    if (!worker.link) continue;
    slowest.round_trip = std::max(slowest.round_trip, worker.link->round_trip);
    slowest.bytes_per_second = std::min(slowest.bytes_per_second, worker.link->bytes_per_second);
  }
  if (slowest.round_trip < core::kLongRoundTrip && stats.bytes.advice.empty()) return {};
  return cat(core::to_string(slowest), " on the slowest link",
             stats.bytes.advice.empty() ? "" : ". ", stats.bytes.advice);
}

Json alerts_json(const core::RunStats& stats) {
  return list_of(stats.alerts, [&](const core::Alert& alert) -> Json {
    const std::uint32_t rank = alert.worker.value;
    return {{"kind", to_string(alert.kind)},
            {"rank", rank},
            {"machine", rank < stats.workers.size() ? machine_json(stats.workers[rank]) : Json()},
            {"text", core::text_with_fix(alert)},
            {"at_seconds", to_seconds(alert.at)}};
  });
}

using core::Assessment;

std::string audits_text(const core::RunStats& stats) {
  const core::AuditStats audits = stats.lockstep ? stats.lockstep->audits : stats.pushes.audits;
  if (audits.passed + audits.failed == 0) return "";
  if (audits.passed == 0 && !audits.shared) return "batches not split after an audit";
  std::string text = cat(counted(audits.passed, "audit"), " passed");
  if (audits.tolerance >= 0.01) text += cat(" within ", fixed(100 * audits.tolerance, 0), "%");
  if (audits.failed > 0) text += cat(", ", audits.failed, " failed");
  if (audits.failed == 0 && audits.shared) text += cat(", up to step ", audits.shared->begin);
  return text;
}

std::string causes_text(const Assessment& found) {
  std::vector<std::string> causes;
  for (const core::Difference& difference : found.differences) {
    std::ranges::replace(causes.emplace_back(difference.kind), '_', ' ');
  }
  return join(causes, " and ");
}

// The run cannot see all that a script does, so a good verdict claims only what the run has
// checked.
std::string verdict_text(const Assessment& found, const core::RunStats& stats) {
  using enum Assessment::Verdict;
  const std::string audits = audits_text(stats);
  const std::string aside = audits.empty() ? "" : cat(" (", audits, ")");
  if (found.verdict == Unchecked) return "unchecked, may differ from one machine" + aside;
  if (found.verdict == Different) return "different from one machine" + aside;
  return cat(found.verdict == Same ? "same as" : "similar to", " one machine, as far as checked (",
             samples_missing(stats) == 0U ? "no samples missing, " : "",
             audits.empty() ? "no audit needed" : audits, ")",
             found.verdict == Similar ? "; differs in " + causes_text(found) : "");
}

double computed_samples(const core::RunStats& stats) {
  double all = 0;
  for (const core::WorkerStats& worker : stats.workers)
    all += static_cast<double>(worker.applied.samples);
  return all;
}

constexpr std::size_t kMaxShares = 8;

// A worker does not count if its share shows as 0%. It may have taken part only in an audit.
// On partitioned data, even the smallest share is needed.
std::size_t active_workers(const core::RunStats& stats) {
  const double min_samples =
      stats.workers.size() <= kMaxShares ? 0.005 * computed_samples(stats) : 0;
  return static_cast<std::size_t>(std::ranges::count_if(stats.workers, [&](const auto& worker) {
    return static_cast<double>(worker.applied.samples) > min_samples ||
           (!stats.partitions.empty() && worker.steps > 0);
  }));
}

// Returns words such as "1200 in 45.2s, 2 workers". Lockstep counts steps, and a policy batches.
std::string work_text(const core::RunStats& stats, const Json& status) {
  const std::size_t workers = stats.workers.size();
  const std::size_t active = active_workers(stats);
  const core::SampleCounts& counts = stats.samples;
  const auto batches =
      static_cast<double>(counts.applied - std::min(counts.before, counts.applied));
  const double batches_per_step = std::max(1.0, number(status, "batches_per_step").value_or(1));
  // A worker's steps count when its round ends, so a short run may know none.
  std::string line =
      cat(fixed(stats.lockstep ? batches / batches_per_step : batches, 0), " in ",
          fixed(script_seconds(stats), 1), "s, ",
          active > 0 && active < workers ? cat(active, " of ") : "", counted(workers, "worker"));
  if (counts.again.all() > 0) line += cat(", ", counts.again.all(), " repeated");
  if (counts.skipped > 0) line += cat(", ", counts.skipped, " skipped");
  return line;
}

// Returns each worker's share of the samples, such as "60% 40%".
std::string shares_text(const core::RunStats& stats) {
  if (active_workers(stats) < 2 || stats.workers.size() > kMaxShares) return {};
  const double all = computed_samples(stats);
  std::vector<std::string> shares;
  for (const core::WorkerStats& worker : stats.workers)
    shares.push_back(cat(fixed(100 * static_cast<double>(worker.applied.samples) / all, 0), "%"));
  return join(shares, " ");
}

// The causes are estimates, so each one gets at most the time that is still unexplained.
Json time_json(const core::RunTimes& times) {
  constexpr double kGoodShare = 0.8;
  double left = std::max(0.0, times.run - times.ideal);
  Json lost;
  std::vector<std::string> causes;
  const auto add = [&](const char* name, double estimate, const char* words) {
    const double seconds = std::clamp(estimate, 0.0, left);
    left -= seconds;
    lost[name] = seconds;
    const std::string shown = fixed(seconds, 1);
    if (seconds >= 0.01 * times.run && shown != "0.0")
      causes.push_back(cat(words, " ", shown, "s"));
  };
  add("start", times.start, "start-up");
  add("exchange", times.exchange, "communication");
  add("waiting", left, "idle time and serial work");
  const double possible = times.alone / times.ideal;
  const std::string line = cat("ideal speed-up ", fixed(possible, 2), "x; lost to ", join(causes));
  const bool is_poor = possible > 1.005 && times.ideal < kGoodShare * times.run;
  return {{"run_seconds", times.run},
          {"alone_seconds", times.alone},
          {"possible_speedup", possible},
          {"lost_seconds", lost},
          {"text", is_poor && !causes.empty() ? Json(line) : Json()}};
}

void add_line(std::vector<std::string>& lines, const char* label, const std::string& words) {
  constexpr std::size_t kLabelWidth = 10;
  if (!words.empty()) lines.push_back(padded(label, kLabelWidth) + words);
}

// A reason that follows from the way of training, such as merging, is expected. It continues the
// verdict's line. Any other reason needs the user's attention, and gets a line of its own.
void add_verdict_lines(std::vector<std::string>& lines, const Assessment& found,
                       const core::RunStats& stats) {
  const std::size_t verdict = lines.size();
  add_line(lines, "verdict:", verdict_text(found, stats));
  const auto explain = [&](const char* label, const std::string& kind, const std::string& words) {
    if (kind == "local_steps" || kind == "whole_batches" || kind == "policy") {
      lines[verdict] += cat("; ", printable(words));
    } else {
      add_line(lines, label, printable(words));
    }
  };
  // Advice follows the first sentence, and the run has shown it in a warning.
  for (const core::Difference& reason : found.differences) {
    const std::size_t end = reason.kind == core::kEdit ? std::string::npos : reason.text.find(". ");
    if (!core::is_statistical(reason)) explain("reason:", reason.kind, reason.text.substr(0, end));
  }
  for (const core::Difference& reason : found.unchecked)
    explain("doubt:", reason.kind, reason.text);
}

Json difference_json(const core::Difference& difference) {
  return {{"kind", difference.kind}, {"text", difference.text}};
}

}  // namespace

std::string_view to_string(protocol::Mode mode) {
  constexpr std::string_view kNames[] = {"alone", "synchronous", "local"};
  return kNames[static_cast<std::size_t>(mode)];
}

std::uint64_t step_at(const store::RunSpec& config, const core::RunStats& stats,
                      std::uint64_t samples) {
  const std::uint64_t step = config.train.batch_size * stats.batches_per_step;
  return (samples + step - 1) / step;
}

bool has_servers(const store::RunSpec& config, const core::RunStats& stats) {
  return !config.is_script() || !stats.lockstep;
}

Json training_json(const store::RunSpec& config, const core::RunStats& stats,
                   std::optional<double> logged_loss) {
  const std::optional<core::LockstepStats>& lockstep = stats.lockstep;
  Json out;
  out["speedup"] = or_null(speedup_of(config, stats));
  const bool is_timed = lockstep && lockstep->speedup && lockstep->times.ideal > 0;
  out["time"] = is_timed ? time_json(lockstep->times) : Json();
  // A verdict compares the run with its script alone, and a C++ model has no script.
  const Assessment found =
      lockstep || config.is_script() ? core::assess(stats) : Assessment{std::nullopt};
  out["exact"] = found.verdict ? Json(found.verdict == Assessment::Verdict::Same) : Json();
  out["verdict"] = found.verdict ? Json(to_string(*found.verdict)) : Json();
  out["differences"] = list_of(found.differences, difference_json);
  out["unchecked"] = list_of(found.unchecked, difference_json);
  out["mode"] = lockstep ? Json(to_string(lockstep->mode)) : Json();
  out["reason"] = lockstep ? or_null(std::string_view(lockstep->reason)) : Json();
  out["code"] = config.code.scheme;
  out["compression"] = lockstep ? Json() : Json(compression::to_string(stats.bytes.compression));
  out["compression_reason"] = or_null(stats.bytes.compression_reason);
  out["bytes"] = bytes_json(config, stats);
  out["links"] = links_json(stats);
  out["layers"] = list_of(stats.model.layers, layer_json);
  out["batches"] = batches_of(config, stats);
  out["samples"] = or_null(samples_of(config, stats));
  out["samples_missing"] = or_null(samples_missing(stats));
  const auto mean_loss = stats.pushes.applied > 0 ? std::optional(stats.train_loss) : std::nullopt;
  out["train_loss"] = or_null(config.is_script() ? logged_loss : mean_loss);
  const core::AuditStats& audits = lockstep ? lockstep->audits : stats.pushes.audits;
  out["audit_tolerance"] = audits.passed > 0 ? Json(audits.tolerance) : Json();
  out["audits"] = lockstep || config.is_script()
                      ? Json{{"passed", audits.passed}, {"failed", audits.failed}}
                      : Json();
  out["collective_exchanges"] = lockstep ? Json(lockstep->collective_exchanges) : Json();
  out["repeated_steps"] = lockstep ? Json(lockstep->repeated_steps) : Json();
  out["stalls"] = lockstep ? list_of(lockstep->stalls, stall_json) : Json();
  const auto was_late = [](const core::WorkerStats& worker) { return worker.late.stalls > 0; };
  out["lateness"] = lockstep || std::ranges::any_of(stats.workers, was_late)
                        ? list_of(stats.workers, lateness_json)
                        : Json();
  out["alerts"] = alerts_json(stats);
  return out;
}

bool learns_as_alone(const Json& training) {
  return field(training, "exact") == true || text(training, "verdict") == "similar";
}

std::string speedup_text(const Json& training) {
  const std::optional<double> speedup = number(training, "speedup");
  if (!speedup) return {};
  return cat(learns_as_alone(training) ? "" : "at most ", fixed(*speedup, 2),
             "x (estimated, vs. the fastest machine alone)");
}

double transferred_bytes(const Json& training) {
  const Json& bytes = field(training, "bytes");
  return number(bytes, "pushed").value_or(0) + number(bytes, "pulled").value_or(0);
}

std::string saved_bytes_text(const Json& training) {
  const std::optional<double> saved = number(field(training, "bytes"), "saved");
  const double transferred = transferred_bytes(training);
  if (!saved || transferred <= 0) return {};
  if (*saved <= 0) return "no bytes";
  const double plain = transferred + *saved;
  return cat(bytes_text(*saved), " of ", bytes_text(plain), " in pushes and pulls (",
             fixed(100 * *saved / plain, 1), "%)");
}

std::vector<std::string> remark_lines(const Json& training) {
  const std::string stalls = stalls_text(training);
  if (field(training, "mode").is_null())
    return stalls.empty() ? std::vector<std::string>{} : std::vector{stalls};
  std::vector<std::string> lines{stalls, printable(text(field(training, "time"), "text"))};
  for (const Json& difference : list(training, "differences")) {
    const core::Difference reason{text(difference, "kind"), text(difference, "text")};
    if (!core::is_statistical(reason)) lines.push_back(cat("not exact: ", printable(reason.text)));
  }
  for (const Json& reason : list(training, "unchecked"))
    lines.push_back(cat("unchecked: ", printable(text(reason, "text"))));
  std::erase(lines, "");
  return lines;
}

std::vector<std::string> alert_lines(const Json& training) {
  std::vector<std::string> lines;
  for (const Json& alert : list(training, "alerts")) {
    const double at = number(alert, "at_seconds").value_or(0);
    const std::string fix = field(alert, "active") == true ? text(alert, "fix") : "";
    lines.push_back(cat(at > 0 ? cat("at ", fixed(at, 1), " s: ") : "", text(alert, "text"),
                        fix.empty() ? "" : ". ", fix,
                        field(alert, "active") == false ? " (over)" : ""));
  }
  return lines;
}

double training_seconds(const core::RunStats& stats) {
  const bool is_under_way = stats.training && stats.phase < core::Phase::Finishing;
  return is_under_way ? to_seconds(stats.now - stats.started) : seconds_of(stats).value_or(0);
}

std::vector<std::string> outcome_lines(const store::RunSpec& config, const core::RunStats& stats,
                                       const std::string& model, const Json& status,
                                       std::size_t room) {
  const Json training = training_json(config, stats);
  const Assessment found = core::assess(stats);
  std::vector<std::string> lines;
  add_line(lines, stats.lockstep ? "steps:" : "batches:",
           found.verdict ? work_text(stats, status) : "none completed");
  if (found.verdict && stats.workers.size() > 1) {
    add_line(lines, "speed-up:", speedup_text(training));
    add_line(lines, "shares:", shares_text(stats));
  }

  constexpr std::size_t kVerdictAndModel = 2;
  const auto add_detail = [&](const char* label, const std::string& words) {
    if (lines.size() + kVerdictAndModel < room) add_line(lines, label, words);
  };
  if (const std::string saved = saved_bytes_text(training); !saved.empty())
    add_detail("traffic:", cat("saved ", saved));
  add_detail("time:", text(field(training, "time"), "text"));

  add_line(lines, "network:", links_text(stats));
  add_line(lines, "stalls:", stalls_text(training));
  if (!stats.alerts.empty())
    add_line(lines, "alerts:", cat("`paceline status` lists ", stats.alerts.size()));
  if (found.verdict && (stats.lockstep || config.is_script()))
    add_verdict_lines(lines, found, stats);
  add_line(lines, "model:", model);
  return lines;
}

Json summary_json(const store::RunSpec& config, const core::RunStats& stats,
                  const RunOutcome& outcome) {
  const std::optional<double> seconds = seconds_of(stats);
  const auto wait_share = [&](const core::WorkerStats& worker) -> Json {
    if (!seconds || *seconds <= 0) return nullptr;
    return to_seconds(worker.waited) / *seconds;
  };
  const auto steps = [](const core::WorkerStats& worker) -> Json { return worker.steps; };
  const auto as_samples = [&](const Json& count) { return config.is_script() ? Json() : count; };
  std::optional<double> to_target;
  if (stats.target_reached) to_target = to_seconds(*stats.target_reached);

  Json out;
  out["run"] = outcome.run;
  out["exit"] = to_string(outcome.exit_code);
  out["exit_code"] = to_int(outcome.exit_code);
  out["error"] = outcome.error ? error_json(*outcome.error)["error"] : Json(nullptr);
  out.update(training_json(config, stats, outcome.logged_loss));
  if (!stats.lockstep) out.at("stalls") = field(outcome.status, "stalls");
  out["policy"] = has_servers(config, stats) ? Json(config.sync.policy) : Json();
  const bool own = !config.model.program.empty();
  out["model"] = own && !config.is_script() ? config.model.program : config.model.name;
  out["data"] = own ? Json(nullptr) : Json(config.data.name);
  out["seed"] = config.run.seed;
  out["workers"] = std::max<std::size_t>(config.cluster.workers, stats.workers.size());
  out["servers"] = config.cluster.servers;
  out["local_steps"] = stats.local_steps;
  out["seconds"] = or_null(seconds);
  out["setup_seconds"] = or_null(outcome.setup_seconds);
  out["samples_before"] = as_samples(stats.samples.before);
  out["ledger"] = {{"unit", config.unit()},
                   {"trained", stats.samples.applied},
                   {"before", stats.samples.before},
                   {"again",
                    {{"worker", stats.samples.again.worker},
                     {"coordinator", stats.samples.again.coordinator},
                     {"server", stats.samples.again.server}}},
                   {"lost", stats.samples.skipped}};
  out["resumed"] = or_null(config.run.resume);
  out["checkpoints"] = stats.checkpoints.written;
  out["samples_budget"] = as_samples(or_null(config.train.samples));
  out["target_accuracy"] = or_null(config.train.target_accuracy);
  out["seconds_to_target"] = or_null(to_target);
  out["target_problem"] = or_null(why_target_is_uncertain(config, stats));
  out.update(model_json(config, stats, outcome));
  out["machines"] = list_of(stats.workers, machine_json);
  out["steps"] = list_of(stats.workers, steps);
  const double computed = computed_samples(stats);
  const auto share = [&](const core::WorkerStats& worker) {
    return computed > 0 ? Json(static_cast<double>(worker.applied.samples) / computed) : Json();
  };
  const auto is_idle = [](const core::WorkerStats& worker) {
    return worker.state == core::WorkerStats::State::Idle;
  };
  out["share"] = stats.lockstep ? list_of(stats.workers, share) : Json();
  out["idle"] = stats.lockstep ? list_of(stats.workers, is_idle) : Json();
  out["wait_share"] = list_of(stats.workers, wait_share);
  out["staleness"] = staleness_json(stats);
  out["pushes"] = {{"applied", stats.pushes.applied},
                   {"dropped", stats.pushes.dropped},
                   {"repeated", stats.pushes.repeated},
                   {"failed", stats.pushes.failed},
                   {"cancelled", stats.pushes.cancelled}};
  out["versions"] = stats.version;
  out["barriers"] = stats.pushes.barriers;
  out["clock_gap_max"] = stats.pushes.clock_gap_max;
  out["leases_lost"] = stats.samples.leases_lost;
  out["failures"] =
      list_of(stats.failures, [&](const auto& each) { return failure_json(each, outcome.status); });
  out["samples_skipped"] = as_samples(stats.samples.skipped);
  out["skipped"] = list_of(stats.skipped, skipped_json);
  out["left_out"] = outcome.saved.left_out;
  out["param_sha256"] = or_null(stats.model.sha256);
  out["accuracy"] = list_of(stats.evaluations,
                            [&](const auto& each) { return evaluation_json(config, stats, each); });
  out["staleness_histogram"] = stats.pushes.staleness;
  return out;
}

std::string summary_text(const Json& summary) {
  return summary.dump(1, ' ', false, Json::error_handler_t::replace) + '\n';
}

Result<Json> read_summary(const store::RunFolder& run) {
  const auto text = store::read_file(run.summary());
  if (!text) {
    Error error = text.error();
    if (error.code == Code::NotFound) {
      error.what = cat("run ", run.name(), " has no summary");
      error.fix = "it is still running, or was killed; `paceline watch` shows its dashboard";
    }
    return fail(std::move(error));
  }
  Json summary = parse_json_or_null(*text, kLocalJson);
  if (!summary.is_object() || !summary.contains("run") || !summary.contains("policy")) {
    return fail(Code::Corruption, "invalid run summary", "is the file truncated?",
                run.summary().string());
  }
  return summary;
}

Json config_json(const store::RunSpec& config) {
  Json out;
  for (const store::KeyDoc& key : store::config_keys(config)) {
    Json* at = &out;
    for (const std::string_view part : split(key.key, '.')) at = &(*at)[std::string(part)];
    *at = parse_json_or_null(key.value, kLocalJson);
  }
  return out;
}

Json error_json(const Error& error) {
  return {{"error",
           {{"code", to_int(exit_code_of(error))},
            {"where", or_null(error.where)},
            {"what", error.what},
            {"fix", or_null(error.fix)}}}};
}

}  // namespace paceline::monitoring
