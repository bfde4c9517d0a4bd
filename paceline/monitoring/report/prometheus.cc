#include "paceline/monitoring/report/prometheus.h"

#include <cmath>
#include <map>
#include <set>
#include <string_view>
#include <utility>
#include <vector>

#include "paceline/base/text.h"
#include "paceline/monitoring/report/frame.h"
#include "paceline/monitoring/report/outdated.h"

// prometheus-cpp could format this text, but Debian has it only as a shared library. Every user of
// the wheel would have to load that library, for the 30 lines of Exposition.
namespace paceline::monitoring {
namespace {

std::string label_text(std::string_view name, std::string_view value) {
  std::string label = cat(name, "=\"");
  constexpr std::size_t kMaxLabel = 256;  // bytes
  for (const char c : valid_text(value, kMaxLabel)) {
    if (c == '\\' || c == '"' || c == '\n') label += '\\';
    label += c == '\n' ? 'n' : c;
  }
  return label + '"';
}

// Prometheus' text format 0.0.4.
class Exposition {
 public:
  // Begins a family. It is a counter if its name ends in _total, and absent if it gets no sample.
  void family(std::string_view name, std::string_view help) {
    name_ = cat("paceline_", name);
    header_ = cat("# HELP ", name_, ' ', help, "\n# TYPE ", name_,
                  name.ends_with("_total") ? " counter\n" : " gauge\n");
    seen_.clear();
  }
  void sample(std::optional<double> value, const std::string& labels = {}) {
    if (!value || !seen_.insert(labels).second) return;
    text_ += std::exchange(header_, {});
    text_ += labels.empty() ? name_ : cat(name_, '{', labels, '}');
    const bool is_whole = std::abs(*value) < 1e15 && *value == std::floor(*value);
    text_ += cat(' ',
                 is_whole                ? fixed(*value, 0)
                 : std::isfinite(*value) ? to_text(*value)
                                         : "NaN",
                 '\n');
  }
  const std::string& text() const { return text_; }

 private:
  std::string text_;
  std::string name_;
  std::string header_;
  std::set<std::string> seen_;  // Prometheus refuses a series that comes twice.
};

struct ExportedField {
  const char* field;
  const char* name;
  const char* help;
};

constexpr ExportedField kRunTotals[] = {
    {"step", "steps_total", "Optimizer steps of the run."},
    {"batches", "batches_total", "Batches that were applied to the model."},
    {"samples", "samples_total", "Samples that were applied to the model."},
    {"seconds", "training_seconds_total", "Time since the first step."},
    {"checkpoints", "checkpoints_total", "Checkpoints that the run has written."},
    {"repeated_steps", "repeated_steps_total", "Steps that the run has aborted and repeated."},
    {"total_steps", "planned_steps", "Number of optimizer steps after which the run ends."},
    {"progress", "progress_ratio", "Completed fraction of the run."},
    {"speedup", "speedup_ratio", "Estimated speed-up over the fastest machine alone."},
};
constexpr ExportedField kRunGauges[] = {
    {"samples_per_second", "samples_per_second", "Recent throughput of the run."},
    {"seconds_left", "remaining_seconds", "Estimated time until the run ends."},
    {"checkpoint_age_seconds", "checkpoint_age_seconds", "Time since the last checkpoint."},
};
constexpr ExportedField kWorkerFields[] = {
    {"steps", "worker_steps_total", "Steps that the worker has made."},
    {"samples_per_second", "worker_samples_per_second", "Recent throughput of the worker."},
    {"samples_share", "worker_samples_ratio", "The worker's share of all samples so far."},
    {"memory_bytes", "worker_memory_used_bytes", "Memory that the worker uses on its device."},
    {"memory_total_bytes", "worker_memory_limit_bytes", "Total memory of the worker's device."},
    {"sent_bytes", "worker_sent_bytes_total", "Bytes that the worker has sent."},
    {"received_bytes", "worker_received_bytes_total", "Bytes that the worker has received."},
    {"heard_seconds", "worker_silence_seconds", "Time since the worker's last message."},
};
constexpr ExportedField kLatenessFields[] = {
    {"stalls", "worker_stalls_total", "Times that the run continued without the worker."},
    {"cost_seconds", "worker_stall_cost_seconds_total",
     "Time by which the worker's stalls delayed the run."},
};

void export_workers(const Json& status, Exposition& out) {
  std::vector<std::pair<const Json*, std::string>> workers;
  for (const Json& worker : list(status, "workers")) {
    const auto rank = number(worker, "rank");
    if (!rank || field(worker, "present") == false) continue;
    const std::string machine = text(worker, "machine");
    workers.emplace_back(
        &worker, cat(label_text("worker", fixed(*rank, 0)), ',',
                     label_text("machine", machine.empty() ? text(worker, "host") : machine)));
  }
  out.family("workers", "Workers that are in the run now.");
  if (field(status, "workers").is_array())
    out.sample(static_cast<double>(workers.size() + whole_number(status, "other_workers")));
  for (const ExportedField& exported : kWorkerFields) {
    out.family(exported.name, exported.help);
    for (const auto& [worker, labels] : workers)
      out.sample(number(*worker, exported.field), labels);
  }
  const Json& lateness = list(status, "lateness");
  for (const ExportedField& exported : kLatenessFields) {
    out.family(exported.name, exported.help);
    for (const auto& [worker, labels] : workers) {
      const auto rank = whole_number<std::size_t>(*worker, "rank");
      if (rank < lateness.size()) out.sample(number(lateness[rank], exported.field), labels);
    }
  }
  out.family("worker_time_seconds_total", "Time that the worker has spent in each state.");
  for (const auto& [worker, labels] : workers) {
    for (const char* state : kWorkerStateNames)
      out.sample(number(field(*worker, "seconds"), state),
                 cat(labels, ',', label_text("state", state)));
  }
}

void export_alerts(const Json& status, Exposition& out) {
  if (!field(status, "alerts").is_array()) return;
  // A series that exists before its first alert lets Prometheus see the rise.
  std::map<std::string, double> active;
  for (const char* kind : {"silent", "lost", "loss", "checkpoint", "network", "partition", "holder",
                           "last_copy", "majority", "outdated"})
    active[kind] = 0;
  for (const Json& alert : list(status, "alerts"))
    active[text(alert, "kind")] += field(alert, "active") != false ? 1 : 0;
  out.family("alerts", "Alerts that are active now.");
  for (const auto& [kind, count] : active) out.sample(count, label_text("kind", kind));
}

}  // namespace

std::string prometheus_text(const Json& status, std::optional<double> stale_seconds) {
  const bool is_live = status.is_object() && stale_seconds;
  const bool is_fresh = is_live && *stale_seconds < kMaxStatusSeconds && !is_outdated(status);
  Exposition out;
  out.family("up", "1 if the run reports, 0 if it is silent, has ended or has not begun.");
  out.sample(is_fresh ? 1 : 0);
  out.family("status_age_seconds", "Time since the run last reported.");
  out.sample(stale_seconds);
  if (!status.is_object()) return out.text();

  std::vector<std::string> info;
  for (const char* name : {"run", "phase", "mode", "policy", "code"})
    info.push_back(label_text(name, text(status, name)));
  out.family("run_info", "The run's name and phase, and how it trains.");
  out.sample(1, join(info, ","));
  for (const ExportedField& exported : kRunTotals) {
    out.family(exported.name, exported.help);
    out.sample(number(status, exported.field));
  }
  out.family("metric", "The latest value of a metric of the script, such as the loss.");
  if (const Json& metrics = field(status, "metrics"); metrics.is_object()) {
    for (const auto& [name, value] : metrics.get_ref<const Json::object_t&>()) {
      // The status has null for a value that is not finite.
      out.sample(as_number(value).value_or(std::nan("")), label_text("name", name));
    }
  }
  // A status that is marked as outdated says why, and has no old copies.
  if (!is_fresh && !(is_live && is_outdated(status))) return out.text();
  out.family("partition_copies", "Hosts in the run that hold a partition of the data.");
  for (const Json& partition : list(status, "partitions"))
    out.sample(number(partition, "copies"), label_text("partition", text(partition, "name")));
  export_alerts(status, out);
  if (!is_fresh) return out.text();

  for (const ExportedField& exported : kRunGauges) {
    out.family(exported.name, exported.help);
    out.sample(number(status, exported.field));
  }
  export_workers(status, out);
  return out.text();
}

}  // namespace paceline::monitoring
