#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "paceline/core/outbox.h"
#include "paceline/parameter_server/coordinator/clock_gap.h"
#include "paceline/parameter_server/coordinator/loss_mean.h"
#include "paceline/parameter_server/coordinator/samples/assignment.h"

namespace paceline::parameter_server {

// Keeps the run's statistics (RunStats), and writes metrics.jsonl. It observes, and decides
// nothing.
class Metrics {
 public:
  // The statistics go on from options.history.before if there are any.
  Metrics(const CoordinatorOptions& options, core::Outbox& out);
  void resize(std::uint32_t workers);

  core::RunStats& stats() { return stats_; }
  const core::RunStats& stats() const { return stats_; }
  core::RunStats stats_at(Time now) const;  // Includes the waits that are still open.
  Time since_start() const {
    const bool has_begun = stats_.training || stats_.pushes.applied > 0;
    return has_begun ? out_.real_time() - stats_.started : Time{};
  }

  // The run stands here before training, or after an update.
  void set_progress(Version version, const Ledger& ledger);
  // epoch: samples.
  void begin_at(const core::Checkpoint* model);  // Null stands for a new model.
  void training_began(const Ledger& ledger, std::uint64_t epoch);

  // ---- workers
  // Counts the bytes of a report, and keeps the problem that it names.
  void reported(WorkerId worker, const protocol::Progress& progress);
  // The worker has computed these `partitions`. Without partitioned data, it is empty.
  void stepped(WorkerId worker, const protocol::Progress& progress,
               std::span<const std::uint32_t> partitions, std::span<const std::uint64_t> sizes);
  void pushed(WorkerId worker);
  void released(WorkerId worker);
  void cancelled(WorkerId worker);
  void begin_stall(WorkerId worker);
  void end_stall(WorkerId worker);  // No effect unless the worker is late.
  void drained(WorkerId worker);
  void idle(WorkerId worker);  // It is spare under the code.
  void left(WorkerId worker, bool others_stay);
  std::string last_problem(WorkerId worker) const;

  // ---- decisions
  void policy_sees(const sync::Event& event);
  // version: before the update.
  void applied(std::span<const PendingPush> pushes, const Settlement& settlement, Version version);
  // A push of the worker is applied, dropped or cancelled. is_supplied: free samples are left.
  void contributed(WorkerId worker, bool is_supplied);
  void skipped(const Batch& batch, const PushId& push, std::string why);
  void differs(const core::Difference& reason);  // It warns a script's user once.
  // True: this is the first evaluation that reaches the target.
  bool evaluated(const core::EvaluationStats& evaluation);

  // Writes a line of metrics.jsonl. repeated: pushes that reached a server twice.
  void record(std::uint64_t repeated);
  bool is_record_due() const { return out_.now() - recorded_ >= options_.recording.metrics_every; }

 private:
  void doubt_unknown_steps();
  void log_epoch();
  void note_problem(WorkerId worker, const protocol::Progress& progress);

  const CoordinatorOptions& options_;
  core::Outbox& out_;
  core::RunStats stats_;
  // Applied batches whose reasons the statistics have. Null if they cover the whole run.
  std::optional<std::uint64_t> known_until_;
  LossMean worker_losses_;
  // Groups may differ in their numbers of samples and of workers, so each partition counts by size.
  LossMean partition_losses_;
  std::map<WorkerId, Time> late_since_;
  ClockGap gap_;
  std::vector<std::optional<Time>> waits_since_;  // [workers] from a complete push to the release
  std::map<WorkerId, std::string> problems_;      // why a worker's last batch gave no gradient
  Time recorded_{};
  std::uint64_t epoch_ = 1;   // samples
  std::uint64_t epochs_ = 0;  // that are over
};

}  // namespace paceline::parameter_server
