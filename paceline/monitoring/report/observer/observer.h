#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "paceline/core/io.h"
#include "paceline/core/run_stats.h"
#include "paceline/monitoring/report/frame.h"
#include "paceline/monitoring/report/observer/advice.h"
#include "paceline/monitoring/report/observer/alert_log.h"
#include "paceline/monitoring/report/observer/lanes.h"
#include "paceline/monitoring/report/observer/metric_means.h"
#include "paceline/monitoring/report/observer/pace.h"
#include "paceline/monitoring/report/observer/partition_status.h"
#include "paceline/monitoring/report/observer/policy_stalls.h"
#include "paceline/monitoring/report/observer/worker_watch.h"
#include "paceline/store/run_spec.h"

namespace paceline::monitoring {

// An Observer sees what goes into and out of a coordinator, and describes the run in frames. It
// changes nothing. docs/reference/json.md explains the status. The coordinator's loop owns it.
class Observer {
 public:
  struct Options {
    store::RunSpec config;
    std::string run;    // The name of the run's folder.
    double epoch = 0;   // Unix time at which the run's clock was zero.
    Frame before = {};  // Last frame of the previous coordinator's observer.
  };
  explicit Observer(Options options);

  // Call this before the coordinator gets the input. It returns false if the input is meant for the
  // observer alone.
  [[nodiscard]] bool on_input(Time now, const core::Input& input, const core::RunStats& stats);
  void on_output(Time now, const core::Output& output);
  // Call this before an input or a frame, with Clock::freeze_until(). All times here are real.
  void on_freeze(Time now, Duration length);

  // `hosts` names the host of each worker, as far as it is known.
  Frame frame(Time now, const core::RunStats& stats, const std::vector<std::string>& hosts = {});
  // Returns the lines for metrics.jsonl of what a script has logged, up to the last frame.
  std::vector<std::string> take_lines() { return std::exchange(lines_, {}); }

 private:
  // Progress in optimizer steps.
  struct Progress {
    std::uint64_t step = 0;
    std::optional<std::uint64_t> total = {};
    // Exact amounts, not rounded. In samples if the batches differ in size.
    double done = 0;
    std::optional<double> end = {};
  };
  // Each worker had spent its time so at that moment.
  struct Spent {
    double seconds = 0;
    std::vector<StateSeconds> workers;
    bool is_cut_off = false;  // One worker trained alone, because the network is too slow for more.
  };

  void add_workers(Time now, const core::RunStats& stats);
  void take(Time now, std::uint32_t rank, const protocol::Telemetry& telemetry);
  std::uint64_t batches_per_step(const core::RunStats& stats) const;
  Progress progress_of(const core::RunStats& stats) const;
  void note_incidents(const core::RunStats& stats);
  void note_presence(Time now, const core::RunStats& stats);
  void measure(Time now, const core::RunStats& stats, const Progress& progress);

  void add_points(Frame& frame, const core::RunStats& stats, std::uint64_t step);
  void add_model_points(Frame& frame, const core::RunStats& stats, std::uint64_t step);
  void add_speed_points(Frame& frame, std::uint64_t step);

  Json status_of(Time now, double seconds, const core::RunStats& stats, const Progress& progress);
  std::string name_of(const core::RunStats& stats, std::uint32_t rank) const;
  Json workers_json(Time now, const core::RunStats& stats, double batch_samples) const;
  void add_speed(Json& status, const core::RunStats& stats, double batch_samples) const;
  StateSeconds totals_of(std::uint32_t rank) const;
  Json time_json(const core::RunStats& stats) const;
  AdviceSettings settings_of(const core::RunStats& stats) const;

  void watch_silence(Time now, double seconds, const core::RunStats& stats);
  void watch_loss(const Frame& frame);
  void watch_checkpoints(double seconds, const core::RunStats& stats);
  void watch_network(const Frame& frame, const core::RunStats& stats);

  const Options options_;
  double began_;
  bool has_trained_ = false;  // under this coordinator
  Time last_input_{};

  Lanes lanes_;
  MetricMeans means_;
  AlertLog alerts_;
  PartitionStatus partitions_;
  PolicyStalls stalls_;
  std::vector<WorkerWatch> workers_;
  std::string servers_place_;   // Where the first server computes, and why.
  protocol::Telemetry script_;  // The script's counts of steps, without metrics.
  Rate applied_;
  Rate worker_steps_;
  Forecast forecast_;

  std::map<std::string, double> metrics_;  // The latest values.
  std::vector<std::string> lines_;
  std::optional<std::size_t> evaluations_;  // Evaluations that have become points.
  std::uint64_t plotted_samples_ = 0;
  std::optional<double> diverged_loss_;  // Of a C++ model, since the last frame.
  double speed_plotted_ = 0;             // In the time of frames.
  double diverged_ = 0;
  std::optional<double> saved_;
  std::uint64_t checkpoints_;
  std::deque<Spent> spent_;
};

}  // namespace paceline::monitoring
