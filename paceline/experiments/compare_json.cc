#include "paceline/experiments/compare_json.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "paceline/base/text.h"
#include "paceline/experiments/winner.h"
#include "paceline/monitoring/report/summary.h"

namespace paceline::experiments {
namespace {

using monitoring::Json;
using monitoring::list_of;
using monitoring::or_null;

// Whole numbers become JSON integers.
Json number(double value) {
  constexpr double kExact = 9007199254740992.0;  // 2^53
  if (std::trunc(value) == value && std::abs(value) < kExact) {
    return static_cast<std::int64_t>(value);
  }
  return value;
}

Json mean_of(const PolicyOutcome& policy, const Metric& metric) {
  const Spread spread = spread_of(policy, metric);
  return spread.count == 0 ? Json(nullptr) : number(spread.mean);
}

Json range_of(const PolicyOutcome& policy, const Metric& metric) {
  const Spread spread = spread_of(policy, metric);
  return spread.count == 0 ? Json(nullptr) : Json::array({number(spread.low), number(spread.high)});
}

template <typename Value>
Json by_worker(const PolicyOutcome& policy, std::vector<Value> Outcome::*metric) {
  Json list = Json::array();
  const std::size_t workers = (policy.outcomes.front().*metric).size();
  for (std::size_t w = 0; w < workers; ++w) {
    list.push_back(mean_of(
        policy, [&](const Outcome& outcome) { return static_cast<double>((outcome.*metric)[w]); }));
  }
  return list;
}

Json evaluation_json(const core::EvaluationStats& each) {
  return {{"seconds", to_seconds(each.at)},
          {"samples", each.samples},
          {"test_accuracy", monitoring::or_null(each.accuracy)},
          {"test_loss", monitoring::or_null(each.loss)}};
}

Json seed_json(const Outcome& outcome) {
  return {{"seed", outcome.seed},
          {"seconds", outcome.seconds},
          {"pushes", outcome.pushes},
          {"batches_per_second", outcome.batches_per_second},
          {"samples_per_second", or_null(outcome.samples_per_second)},
          {"wait_share_mean", outcome.wait_share_mean},
          {"seconds_to_target", or_null(outcome.seconds_to_target)},
          {"test_accuracy", or_null(outcome.test_accuracy)},
          {"validation_accuracy", or_null(outcome.validation_accuracy)},
          {"param_sha256", or_null(outcome.param_sha256)},
          {"evaluations", list_of(outcome.evaluations, evaluation_json)}};
}

double events_per_second(const PolicyOutcome& policy) {
  const double seconds = spread_of(policy, &Outcome::compute_seconds).mean;
  return seconds > 0 ? spread_of(policy, &Outcome::events).mean / seconds : 0;
}

Json failed_json(const FailedPolicy& failed) {
  return {{"policy", failed.policy}, {"error", monitoring::error_json(failed.error)["error"]}};
}

double mean_staleness(const Outcome& outcome) {
  double sum = 0;
  double pushes = 0;
  for (const auto& [staleness, count] : outcome.staleness) {
    sum += static_cast<double>(staleness * count);
    pushes += static_cast<double>(count);
  }
  return pushes > 0 ? sum / pushes : 0;
}

Json winner_json(const Comparison& comparison) {
  const auto winner = winner_of(comparison);
  if (!winner) return nullptr;
  return {{"policies", winner->policies}, {"measure", winner->measure}, {"text", winner->text}};
}

}  // namespace

Json to_json(const PolicyOutcome& policy) {
  Json json;
  Json spread;
  json["policy"] = policy.policy;
  const auto add = [&](const char* name, const Metric& metric) {
    json[name] = mean_of(policy, metric);
    spread[name] = range_of(policy, metric);
  };
  add("seconds", &Outcome::seconds);
  add("pushes", &Outcome::pushes);
  add("batches_per_second", &Outcome::batches_per_second);
  add("samples_per_second", &Outcome::samples_per_second);
  add("wait_share_mean", &Outcome::wait_share_mean);
  add("clock_gap_max", &Outcome::clock_gap_max);
  add("barriers", &Outcome::barriers);
  add("failures", &Outcome::failures);
  add("test_accuracy", &Outcome::test_accuracy);
  add("seconds_to_target", &Outcome::seconds_to_target);
  // A policy has a time to target only if every seed reached the target.
  if (spread_of(policy, &Outcome::seconds_to_target).count < policy.outcomes.size())
    json["seconds_to_target"] = nullptr;
  json["local_steps"] = mean_of(policy, &Outcome::local_steps);
  const Outcome& first = policy.outcomes.front();
  json["local_steps_reason"] = or_null(first.local_steps_reason);
  json["steps"] = by_worker(policy, &Outcome::steps);
  json["wait_share"] = by_worker(policy, &Outcome::wait_share);
  const auto tell = [&](const char* group, const char* name, const Metric& metric) {
    json[group][name] = mean_of(policy, metric);
    spread[cat(group, "_", name)] = range_of(policy, metric);
  };
  tell("staleness", "mean", mean_staleness);
  tell("staleness", "p50", staleness_quantile(0.5));
  tell("staleness", "p95", staleness_quantile(0.95));
  tell("staleness", "max", staleness_quantile(1));
  tell("bytes", "pushed", &Outcome::pushed_bytes);
  tell("bytes", "pulled", &Outcome::pulled_bytes);
  tell("server_queue", "seconds", &Outcome::server_queue_seconds);
  tell("server_queue", "busy_share", &Outcome::server_busy_share);
  json["events"] = mean_of(policy, &Outcome::events);
  json["events_per_second"] = events_per_second(policy);
  json["compute_seconds"] = mean_of(policy, &Outcome::compute_seconds);
  json["spread"] = std::move(spread);
  json["by_seed"] = list_of(policy.outcomes, seed_json);
  json["decisions_sha256"] = or_null(first.decisions_sha256);
  return json;
}

Json summary_of(const Comparison& comparison, const PolicyOutcome& policy) {
  Json summary = to_json(policy);
  summary["model"] = "simulation";
  summary["data"] = comparison.cluster;
  summary["workers"] = comparison.workers;
  summary["servers"] = comparison.servers;
  summary["seed"] = comparison.seeds == 1 ? Json(comparison.first_seed) : Json();
  if (comparison.target_accuracy) summary["target_accuracy"] = *comparison.target_accuracy;
  const Spread reached = spread_of(policy, &Outcome::seconds_to_target);
  if (reached.count > 0 && reached.count < policy.outcomes.size()) {
    summary["partly_at_target"] = {
        {"seconds", reached.mean},
        {"seeds", cat(reached.count, " of ", policy.outcomes.size(), " seeds")}};
  }
  summary.erase("by_seed");
  summary.erase("failures");  // A run lists them under this name.
  summary["pushes"] = {{"applied", summary["pushes"]}};
  summary["staleness_histogram"] = policy.outcomes.front().staleness;
  return summary;
}

Metric staleness_quantile(double share) {
  return [share](const Outcome& outcome) {
    return static_cast<double>(core::quantile(outcome.staleness, share));
  };
}

Spread spread_of(const PolicyOutcome& policy, const Metric& metric) {
  Spread spread;
  double sum = 0;
  for (const Outcome& outcome : policy.outcomes) {
    const std::optional<double> value = metric(outcome);
    if (!value) continue;
    spread.low = spread.count == 0 ? *value : std::min(spread.low, *value);
    spread.high = spread.count == 0 ? *value : std::max(spread.high, *value);
    sum += *value;
    ++spread.count;
  }
  if (spread.count != 0) spread.mean = sum / static_cast<double>(spread.count);
  return spread;
}

Spread throughput_of(const PolicyOutcome& policy) {
  return spread_of(policy, [](const Outcome& outcome) {
    return outcome.samples_per_second.value_or(outcome.batches_per_second);
  });
}

Json to_json(const Comparison& comparison) {
  double compute_seconds = 0;
  Json policies = Json::array();
  for (const PolicyOutcome& policy : comparison.policies) {
    for (const Outcome& outcome : policy.outcomes) compute_seconds += outcome.compute_seconds;
    policies.push_back(to_json(policy));
  }
  return {{"cluster", comparison.cluster},
          {"workers", comparison.workers},
          {"servers", comparison.servers},
          {"seed", comparison.first_seed},
          {"seeds", comparison.seeds},
          {"compute_seconds", compute_seconds},
          {"target_accuracy", or_null(comparison.target_accuracy)},
          {"policies", std::move(policies)},
          {"failed", list_of(comparison.failed, failed_json)},
          {"winner", winner_json(comparison)}};
}

}  // namespace paceline::experiments
