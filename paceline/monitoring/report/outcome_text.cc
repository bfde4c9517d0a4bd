#include "paceline/monitoring/report/outcome_text.h"

#include <algorithm>
#include <cmath>
#include <map>

#include "paceline/base/printable.h"
#include "paceline/base/text.h"
#include "paceline/core/machine.h"
#include "paceline/core/verdict.h"
#include "paceline/monitoring/report/estimate.h"
#include "paceline/monitoring/report/figures.h"
#include "paceline/monitoring/report/lost_hosts.h"
#include "paceline/monitoring/report/stalls.h"

namespace paceline::monitoring {
namespace {

using core::Assessment;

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
std::string work_text(const core::RunStats& stats, const ReportRun& run) {
  const Json& status = field(run.history, "status");
  const std::size_t workers = stats.workers.size();
  const std::size_t active = active_workers(stats);
  const core::SampleCounts& counts = stats.samples;
  const Json figures = figures_json(run);
  // The count includes the earlier runs if the time does.
  const std::uint64_t earlier = number(figures, "own_seconds") ? 0 : counts.before;
  const auto batches = static_cast<double>(counts.applied - std::min(earlier, counts.applied));
  const double batches_per_step = std::max(1.0, number(status, "batches_per_step").value_or(1));
  // A worker's steps count when its round ends, so a short run may know none.
  std::string line = cat(
      fixed(stats.lockstep ? batches / batches_per_step : batches, 0), " in ", time_text(figures),
      ", ", active > 0 && active < workers ? cat(active, " of ") : "", counted(workers, "worker"));
  if (counts.again.all() > 0) line += cat(", ", counts.again.all(), " repeated");
  if (counts.skipped > 0) line += cat(", ", counts.skipped, " skipped");
  return line;
}

// Returns each worker's share of the samples, such as "60% 40%".
std::string shares_text(const core::RunStats& stats) {
  if (active_workers(stats) < 2 || stats.workers.size() > kMaxShares) return {};
  const double all = computed_samples(stats);
  std::vector<std::string> shares;
  shares.reserve(stats.workers.size());
  for (const core::WorkerStats& worker : stats.workers)
    shares.push_back(cat(fixed(100 * static_cast<double>(worker.applied.samples) / all, 0), "%"));
  return join(shares, " ");
}

void add_line(std::vector<std::string>& lines, const char* label, const std::string& words) {
  constexpr std::size_t kLabelWidth = 10;
  if (!words.empty()) lines.push_back(padded(label, kLabelWidth) + words);
}

// Names each worker that has failed or was lost, with its last reason.
void add_failure_lines(std::vector<std::string>& lines, const core::RunStats& stats) {
  std::map<std::uint32_t, std::string> reasons;
  for (const core::Failure& failure : stats.failures) {
    if (failure.node.role == Role::Worker) reasons[failure.node.index] = failure.text;
  }
  for (const auto& [rank, reason] : reasons)
    add_line(lines, "lost:", printable(cat("worker ", rank, ": ", reason)));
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

}  // namespace

std::string speedup_text(const Json& training) {
  const std::optional<double> speedup = shown_speedup(training);
  if (!speedup) return {};
  return cat(learns_as_alone(training) ? "" : "at most ", fixed(*speedup, 2),
             "x (estimated, vs. the fastest machine alone)");
}

std::string time_text(const Json& figures) {
  const std::optional<double> seconds = number(figures, "seconds");
  const std::optional<double> own = number(figures, "own_seconds");
  if (!seconds) return {};
  const std::string all = cat(fixed(*seconds, 1), "s");
  if (field(figures, "lacks_earlier") == true) return of_last_part(all, figures);
  return cat(all, own ? cat(" (", fixed(*own, 1), "s since the resume)") : "");
}

std::string of_last_part(const std::string& count, const Json& figures) {
  const bool is_partial = !count.empty() && field(figures, "is_resumed") == true;
  return is_partial ? cat(count, " (since the resume)") : count;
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
  std::vector<std::string> lines{of_last_part(stalls_text(training), field(training, "figures")),
                                 printable(text(field(training, "time"), "text"))};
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

std::vector<std::string> outcome_lines(const store::RunSpec& config, const core::RunStats& stats,
                                       const ReportRun& run, const std::string& model,
                                       std::size_t room) {
  const Json& training = run.summary;
  const Json figures = figures_json(run);
  const Assessment found = core::assess(stats);
  std::vector<std::string> lines;
  add_line(lines, stats.lockstep ? "steps:" : "batches:",
           found.verdict ? work_text(stats, run) : "none completed");
  if (found.verdict && stats.workers.size() > 1) {
    add_line(lines, "speed-up:", speedup_text(training));
    add_line(lines, "shares:", of_last_part(shares_text(stats), figures));
  }
  add_line(lines, "network:", links_text(stats));

  constexpr std::size_t kVerdictAndModel = 2;
  const auto add_detail = [&](const char* label, const std::string& words) {
    if (lines.size() + kVerdictAndModel < room) add_line(lines, label, words);
  };
  if (const std::string saved = saved_bytes_text(training); !saved.empty())
    add_detail("traffic:", of_last_part(cat("saved ", saved), figures));
  add_detail("time:", text(field(training, "time"), "text"));

  add_line(lines, "stalls:", of_last_part(stalls_text(training), figures));
  add_line(lines, "hosts:", lost_hosts_text(training));
  if (!stats.alerts.empty())
    add_line(lines, "alerts:", cat("`paceline status` lists ", stats.alerts.size()));
  add_failure_lines(lines, stats);
  if (found.verdict && (stats.lockstep || config.is_script()))
    add_verdict_lines(lines, found, stats);
  add_line(lines, "model:", model);
  return lines;
}

}  // namespace paceline::monitoring
