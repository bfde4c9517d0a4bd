#include "paceline/monitoring/report/summary.h"

#include <algorithm>
#include <cmath>
#include <filesystem>
#include <utility>

#include "paceline/base/json.h"
#include "paceline/base/printable.h"
#include "paceline/base/text.h"
#include "paceline/compression/compressor.h"
#include "paceline/core/alerts.h"
#include "paceline/core/verdict.h"
#include "paceline/monitoring/report/estimate.h"
#include "paceline/monitoring/report/lost_hosts.h"
#include "paceline/monitoring/report/run_state.h"
#include "paceline/monitoring/report/scores.h"
#include "paceline/monitoring/report/stalls.h"

namespace paceline::monitoring {
namespace {

Json staleness_json(const core::RunStats& stats) {
  if (stats.pushes.staleness.empty()) return {{"p50", nullptr}, {"p95", nullptr}, {"max", nullptr}};
  return {{"p50", core::quantile(stats.pushes.staleness, 0.5)},
          {"p95", core::quantile(stats.pushes.staleness, 0.95)},
          {"max", stats.pushes.staleness.rbegin()->first}};
}

Json failure_json(const core::Failure& failure, const Json& status) {
  const bool is_worker = failure.node.role == Role::Worker;
  const Json worker = is_worker ? find_worker(status, failure.node.index) : Json();
  // Only the observer knows how a script counts its steps, so its alert has the run's step.
  const Json alert = is_worker ? find_alert(status, failure) : Json();
  return {{"role", to_string(failure.node.role)},
          {"rank", failure.node.index},
          {"cause", to_string(failure.cause)},
          {"signal", failure.signal == 0 ? Json(nullptr) : Json(failure.signal)},
          {"exit_code", failure.exit_code == 0 ? Json(nullptr) : Json(failure.exit_code)},
          {"machine", field(worker, "machine")},
          {"at_seconds", to_seconds(failure.at)},
          {"at_step", is_worker ? Json(failure.at_step) : Json(nullptr)},
          {"step", field(alert, "step")},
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

// Says why a run has completed its training before the end of its budget.
std::string why_stopped_early(const store::RunSpec& config, const core::RunStats& stats) {
  if (stats.model.has_stopped_early) {
    return cat("the test loss has not fallen for ", counted(config.train.patience, "evaluation"),
               " (train.patience)");
  }
  const bool is_at_target = config.train.stop_at_target && stats.target_reached &&
                            stats.samples.applied + stats.samples.skipped < stats.samples.budget;
  return is_at_target ? "the model has reached the target accuracy (train.stop_at_target)" : "";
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

Json machine_json(const core::WorkerStats& worker) { return or_null(worker.machine); }

Json links_json(const core::RunStats& stats) {
  return list_of(stats.workers, [](const core::WorkerStats& worker) -> Json {
    if (!worker.link) return nullptr;
    return {{"round_trip_seconds", worker.link->round_trip},
            {"bytes_per_second", worker.link->bytes_per_second}};
  });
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
  out["run_seconds"] = seconds_of(stats) ? Json(run_seconds(stats)) : Json();
  out["speedup"] = or_null(speedup_of(config, stats));
  const bool is_timed = lockstep && lockstep->speedup && lockstep->times.ideal > 0;
  out["time"] = is_timed ? lost_time_json(lockstep->times) : Json();
  // A verdict compares the run with its script alone, and a C++ model has no script.
  const Assessment found =
      lockstep || config.is_script() ? core::assess(stats) : Assessment{std::nullopt};
  out["exact"] = found.verdict ? Json(found.verdict == Assessment::Verdict::Same) : Json();
  out["verdict"] = found.verdict ? Json(to_string(*found.verdict)) : Json();
  out["differences"] = list_of(found.differences, difference_json);
  out["unchecked"] = list_of(found.unchecked, difference_json);
  out["mode"] = lockstep ? Json(to_string(lockstep->mode)) : Json();
  out["reason"] = lockstep ? or_null(std::string_view(lockstep->reason)) : Json();
  out["early_stop"] = or_null(why_stopped_early(config, stats));
  out["code"] = config.code.scheme;
  out["compression"] = lockstep ? Json() : Json(compression::to_string(stats.bytes.compression));
  out["compression_reason"] = or_null(stats.bytes.compression_reason);
  out["bytes"] = bytes_json(config, stats);
  out["links"] = links_json(stats);
  out["layers"] = list_of(stats.model.layers, layer_json);
  out["batches"] = batches_of(config, stats);
  const auto batch_size =
      static_cast<std::uint64_t>(std::min(samples_in_batch(config, stats), 1e18));
  out["batch_size"] = batch_size > 0 ? Json(batch_size) : Json();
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

core::RunStats with_host_names(core::RunStats stats, const Json& workers) {
  for (const Json& worker : workers) {
    const std::uint64_t rank = whole_number(worker, "rank");
    const std::string host = printable(text(worker, "host"));
    if (rank < stats.workers.size() && !stats.workers[rank].machine.empty() && !host.empty())
      stats.workers[rank].machine = host;
  }
  return stats;
}

Json summary_json(const store::RunSpec& config, const core::RunStats& reported,
                  const RunOutcome& outcome) {
  const core::RunStats stats = with_host_names(reported, list(outcome.status, "workers"));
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
  out["total_seconds"] = nullptr;  // The monitor sets it, because only it knows the earlier runs.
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
  out["lost_hosts"] = lost_hosts(outcome.status, stats.failures);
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
