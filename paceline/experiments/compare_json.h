#pragma once

#include "paceline/experiments/compare.h"

namespace paceline::experiments {

// Returns what `paceline sim --json` prints (docs/reference/json.md): the means over the seeds,
// their spread, and each seed's own metrics.
monitoring::Json to_json(const Comparison& comparison);
monitoring::Json to_json(const PolicyOutcome& policy);
// Returns the means over the seeds as a run's summary. Its histogram is that of the first seed.
monitoring::Json summary_of(const Comparison& comparison, const PolicyOutcome& policy);

using Metric = std::function<std::optional<double>(const Outcome&)>;
Metric staleness_quantile(double share);

// A Spread summarises one metric over the seeds that have it.
struct Spread {
  double mean = 0;
  double low = 0;
  double high = 0;
  std::size_t count = 0;  // Seeds that have the metric.
};
Spread spread_of(const PolicyOutcome& policy, const Metric& metric);
// The unit is samples per second with training, and batches per second without.
Spread throughput_of(const PolicyOutcome& policy);

}  // namespace paceline::experiments
