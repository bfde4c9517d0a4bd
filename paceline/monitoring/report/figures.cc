#include "paceline/monitoring/report/figures.h"

#include <algorithm>

namespace paceline::monitoring {
namespace {

struct Throughput {
  std::optional<double> per_second;
  const char* unit = "steps";
};

// Returns the training time without the runs that this one continues.
std::optional<double> own_seconds_of(const ReportRun& run, const Json& training) {
  if (run.is_joined) return number(training, "run_seconds");
  const std::string phase = text(training, "phase");
  const bool is_over = run.summary.is_object() || phase == "finishing" || phase == "done";
  const std::optional<double> seconds = number(is_over ? training : run.history, "seconds");
  if (!seconds) return std::nullopt;
  // A new leader may count `seconds` from its own first step.
  const double last_step = *seconds + (is_over ? clock_offset(run) : 0);
  // A summary of release 0.2.0 has `run_seconds` only under `time`.
  const double stopwatch = std::max(number(training, "run_seconds").value_or(0),
                                    number(field(training, "time"), "run_seconds").value_or(0));
  return std::max(last_step - resumed_seconds(run), stopwatch);
}

Throughput recent_throughput(const Json& status) {
  if (const auto samples = number(status, "samples_per_second")) return {samples, "samples"};
  return {number(status, "steps_per_second")};
}

// A resumed run's counts include the earlier runs, and `seconds` does not.
Throughput mean_throughput(const Json& summary, const Json& status, double seconds) {
  // A simulation states its throughput.
  if (const auto samples = number(summary, "samples_per_second")) return {samples, "samples"};
  if (const auto batches = number(summary, "batches_per_second")) return {batches, "batches"};
  if (seconds <= 0) return {};
  const Json& ledger = field(summary, "ledger");
  const double trained = std::max(1.0, number(ledger, "trained").value_or(0));
  const double rate = (1 - number(ledger, "before").value_or(0) / trained) / seconds;
  if (const auto samples = number(summary, "samples")) return {rate * *samples, "samples"};
  const double batches = number(summary, "batches").value_or(0);
  if (const auto size = number(summary, "batch_size")) return {rate * batches * *size, "samples"};
  return {rate * batches / std::max(1.0, number(status, "batches_per_step").value_or(1))};
}

bool have_reached_one_target(std::span<const ReportRun> runs) {
  const auto has_same_target = [&](const ReportRun& run) {
    return field(run.summary, "target_accuracy") == field(runs.front().summary, "target_accuracy");
  };
  const auto has_reached = [](const ReportRun& run) {
    return number(run.summary, "seconds_to_target").has_value();
  };
  return std::ranges::all_of(runs, has_same_target) && std::ranges::any_of(runs, has_reached);
}

Ranking measure_runs(std::span<const ReportRun> runs) {
  Ranking ranking;
  if (have_reached_one_target(runs)) {
    ranking.measure = "seconds_to_target";
    for (const ReportRun& run : runs)
      ranking.values.push_back(number(run.summary, "seconds_to_target"));
    return ranking;
  }
  for (const ReportRun& run : runs) {
    const Json figures = figures_json(run);
    const std::string measure = text(figures, "throughput_unit") + "_per_second";
    const std::optional<double> value = number(figures, "throughput");
    if (!value || (!ranking.values.empty() && measure != ranking.measure)) return {};
    ranking.measure = measure;
    ranking.values.push_back(value);
  }
  return ranking;
}

}  // namespace

bool learns_as_alone(const Json& training) {
  return field(training, "exact") == true || text(training, "verdict") == "similar";
}

std::optional<double> shown_speedup(const Json& training) {
  // A summary counts the workers, and a status lists them.
  const double workers =
      number(training, "workers").value_or(static_cast<double>(list(training, "workers").size()));
  return workers > 1 ? number(training, "speedup") : std::nullopt;
}

Json figures_json(const ReportRun& run) {
  const Json& status = field(run.history, "status");
  const Json& training = run.summary.is_object() ? run.summary : status;
  const std::optional<double> own = own_seconds_of(run, training);
  const double earlier =
      number(field(run.history, "clock"), "earlier_seconds").value_or(resumed_seconds(run));
  const Throughput throughput = run.summary.is_object()
                                    ? mean_throughput(run.summary, status, own.value_or(0))
                                    : recent_throughput(status);
  // A simulation states the mean over its seeds.
  const std::optional<double> waiting = number(training, "wait_share_mean");
  const bool continues = !text(run.summary, "resumed").empty();
  return {{"seconds", own || earlier > 0 ? Json(earlier + own.value_or(0)) : Json()},
          {"own_seconds", earlier > 0 ? Json(own.value_or(0)) : Json()},
          {"is_resumed", continues || earlier > 0 || run.is_joined},
          {"lacks_earlier",
           earlier <= 0 && number(field(run.summary, "ledger"), "before") > 0 && continues},
          {"throughput", or_null(throughput.per_second)},
          {"throughput_unit", throughput.unit},
          {"speedup", or_null(shown_speedup(training))},
          {"speedup_is_bound", !learns_as_alone(training)},
          {"waiting", or_null(waiting ? waiting : number(field(status, "time"), "waiting"))}};
}

double clock_offset(const ReportRun& run) {
  return run.is_joined ? 0 : number(field(run.history, "clock"), "offset").value_or(0);
}

Json with_later_incidents(Json training, double seconds) {
  for (const char* name : {"alerts", "failures"}) {
    if (list(training, name).empty()) continue;
    for (Json& incident : training[name]) {
      if (const auto at = number(incident, "at_seconds")) incident["at_seconds"] = *at + seconds;
    }
  }
  return training;
}

Ranking rank_runs(std::span<const ReportRun> runs) {
  constexpr double kTie = 1.01;
  Ranking ranking = measure_runs(runs);
  std::vector<double> speeds;
  for (const std::optional<double>& value : ranking.values) {
    const double known = value.value_or(0);
    if (known > 0) ranking.order.push_back(speeds.size());
    speeds.push_back(known > 0 && ranking.measure == "seconds_to_target" ? 1 / known : known);
  }
  std::ranges::stable_sort(ranking.order, {}, [&](std::size_t run) { return -speeds[run]; });
  for (const std::size_t run : ranking.order) {
    if (kTie * speeds[run] >= speeds[ranking.order.front()]) ++ranking.winners;
  }
  return ranking;
}

}  // namespace paceline::monitoring
