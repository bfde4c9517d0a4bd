#include "paceline/lab/comparison_report.h"

#include <algorithm>
#include <map>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/lab/compare_json.h"
#include "paceline/report/chart.h"
#include "paceline/report/report.h"

namespace paceline::lab {
namespace {

using report::escape_html;
using report::Json;

// Returns a run's summary with the means over the seeds and the first seed's curve.
Json summary_of(const Comparison& comparison, const PolicyOutcome& policy) {
  Json summary = to_json(policy);
  summary["model"] = "simulation";
  summary["data"] = comparison.cluster;
  summary["workers"] = comparison.workers;
  summary["servers"] = comparison.servers;
  summary["seed"] = comparison.first_seed;
  if (comparison.target_accuracy) summary["target_accuracy"] = *comparison.target_accuracy;
  summary["pushes"] = {{"applied", summary["pushes"]}};
  for (const core::EvaluationStats& each : policy.outcomes.front().evaluations) {
    summary["accuracy"].push_back({{"seconds", to_seconds(each.at)},
                                   {"samples", each.samples},
                                   {"accuracy", each.accuracy},
                                   {"loss", each.loss}});
  }
  std::map<std::uint64_t, std::uint64_t> staleness;
  for (const Outcome& outcome : policy.outcomes) {
    for (const auto& [versions, pushes] : outcome.staleness) staleness[versions] += pushes;
  }
  summary["staleness_histogram"] = staleness;
  return summary;
}

// Shows what each worker does in the first `until` seconds of the first seed.
std::string timeline_of(const PolicyOutcome& policy, std::uint32_t workers, double until) {
  constexpr double kWidth = 960;
  constexpr double kLeft = 92;  // It leaves room for "worker 999999".
  constexpr double kRow = 17;
  constexpr const char* kKinds[] = {"pull", "compute", "push", "wait"};
  const auto x_at = [&](double seconds) {
    return fixed(kLeft + seconds / until * (kWidth - kLeft), 2);
  };
  const double bottom = 34 + kRow * std::min(workers, kTimelineWorkers);
  std::string out = cat("<svg viewBox=\"0 0 ", kWidth, " ", bottom + 8, "\"><text x=\"", kLeft,
                        "\" y=\"18\" class=\"title\">", escape_html(policy.policy), "</text>");
  for (std::uint32_t w = 0; w < std::min(workers, kTimelineWorkers); ++w) {
    out += cat("<text x=\"", kLeft - 8, "\" y=\"", 46 + kRow * w, "\" class=\"axis end\">worker ",
               w, "</text>");
  }
  for (const Segment& segment : policy.timeline.segments) {
    if (segment.begin >= until) continue;
    const double share = (std::min(segment.end, until) - segment.begin) / until;
    out += cat("<rect class=\"", kKinds[static_cast<std::size_t>(segment.kind)], "\" x=\"",
               x_at(segment.begin), "\" y=\"", 36 + kRow * segment.worker, "\" width=\"",
               fixed(std::max(share * (kWidth - kLeft) - 0.6, 0.3), 2), "\" height=\"13\"/>");
  }
  for (const double barrier : policy.timeline.barriers) {
    if (barrier > until) break;
    out += cat("<line x1=\"", x_at(barrier), "\" y1=\"31\" x2=\"", x_at(barrier), "\" y2=\"",
               bottom + 3, "\" class=\"barrier\"/>");
  }
  return out + "</svg>\n";
}

// All timelines show the same time span, so that they are easy to compare.
std::string timelines_of(const Comparison& comparison) {
  double until = 1e300;
  for (const PolicyOutcome& policy : comparison.policies) {
    if (policy.timeline.segments.empty()) return {};
    until = std::min(until, policy.timeline.segments.back().end);
  }
  std::string out = cat("<h2>What each worker does in the first ", fixed(until, 1),
                        " seconds</h2>\n<div class=\"legend\">");
  for (const char* kind : {"compute", "pull", "push", "wait"}) {
    out += cat("<span class=\"", kind, "\"><i></i>", kind, "</span>");
  }
  out += "<span>A line is a barrier: all waiting pushes become one update.</span></div>\n";
  for (const PolicyOutcome& policy : comparison.policies) {
    out += timeline_of(policy, comparison.workers, until);
  }
  return out;
}

}  // namespace

std::string comparison_html(const Comparison& comparison) {
  std::vector<report::ReportRun> runs;
  for (const PolicyOutcome& policy : comparison.policies) {
    runs.push_back({summary_of(comparison, policy), {}});
  }
  std::string more = timelines_of(comparison);
  for (const FailedPolicy& each : comparison.failed) {
    more += cat("<p>No metrics of ", escape_html(each.policy), ": ",
                escape_html(to_string(each.error)), "</p>\n");
  }
  return report::report_html(runs, more);
}

}  // namespace paceline::lab
