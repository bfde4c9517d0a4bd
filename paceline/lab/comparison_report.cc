#include "paceline/lab/comparison_report.h"

#include <map>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/lab/compare_json.h"
#include "paceline/lab/sim_observer.h"
#include "paceline/page/page.h"
#include "paceline/report/report.h"

namespace paceline::lab {
namespace {

using report::Json;

// Returns a run's summary with the means over the seeds.
Json summary_of(const Comparison& comparison, const PolicyOutcome& policy) {
  Json summary = to_json(policy);
  summary["model"] = "simulation";
  summary["data"] = comparison.cluster;
  summary["workers"] = comparison.workers;
  summary["servers"] = comparison.servers;
  summary["seed"] = comparison.first_seed;
  if (comparison.target_accuracy) summary["target_accuracy"] = *comparison.target_accuracy;
  summary.erase("by_seed");
  summary.erase("failures");  // A run lists them under this name.
  summary["pushes"] = {{"applied", summary["pushes"]}};
  std::map<std::uint64_t, std::uint64_t> staleness;
  for (const Outcome& outcome : policy.outcomes) {
    for (const auto& [versions, pushes] : outcome.staleness) staleness[versions] += pushes;
  }
  summary["staleness_histogram"] = staleness;
  return summary;
}

}  // namespace

std::string comparison_html(const Comparison& comparison) {
  std::vector<report::ReportRun> runs;
  for (const PolicyOutcome& policy : comparison.policies) {
    runs.push_back({summary_of(comparison, policy), {}, policy.history, policy.policy});
  }
  Json data = report::page_data(runs);
  for (const FailedPolicy& each : comparison.failed) {
    data["problems"].push_back(cat("No metrics of ", each.policy, ": ", to_string(each.error)));
  }
  if (comparison.workers > kRecordedWorkers) {
    data["problems"].push_back(cat("The page shows the first ", kRecordedWorkers, " of ",
                                   comparison.workers, " workers. Its totals count all."));
  }
  return page::report_html(data);
}

}  // namespace paceline::lab
