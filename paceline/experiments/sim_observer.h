#pragma once

#include <cstdint>
#include <optional>
#include <string>

#include "paceline/monitoring/report/history/history.h"
#include "paceline/monitoring/report/observer/lanes.h"

namespace paceline::experiments {

// Maximum number of workers with a lane in a report, which bounds its size.
inline constexpr std::uint32_t kRecordedWorkers = 128;

// A SimObserver makes the frames of a simulated run on virtual time, and folds them into a History.
// It makes about a thousand frames, however long the run is.
class SimObserver {
 public:
  struct Options {
    std::string policy;
    std::uint64_t batch_size = 1;   // Samples that a step counts, whatever an update has.
    std::optional<double> seconds;  // Time at which the run is cut.
    bool is_trained = false;        // It has samples and a loss.
    // The history keeps the first spans and not the last, so that the timelines of several runs
    // show the same seconds.
    bool is_compared = false;
  };
  explicit SimObserver(Options options) : options_(std::move(options)) {}

  // Call this after each step of the coordinator.
  void see(Time now, const core::Input& input, const core::Outputs& outputs,
           const core::RunStats& stats);
  // Returns History::to_json(). The run has ended at `now`.
  monitoring::Json finish(Time now, const core::RunStats& stats);

 private:
  std::uint64_t step_at(std::uint64_t samples) const { return samples / options_.batch_size; }
  double progress(double seconds, const core::RunStats& stats) const;
  void add_frame(double seconds, const core::RunStats& stats);
  monitoring::Json status(double seconds, const core::RunStats& stats) const;

  Options options_;
  monitoring::Lanes lanes_;
  monitoring::History history_;
  Time next_{};                  // Time of the next frame.
  std::size_t inputs_ = 0;       // Inputs since the last frame.
  std::optional<double> ended_;  // Duration of the training, in seconds.
  bool is_finished_ = false;     // The statistics are final, and include all open waits.
  double seconds_ = 0;           // Time of the last frame.
  std::size_t spans_ = 0;        // Spans that have begun.
  std::size_t failures_ = 0;     // Failures in the frames so far.
  std::size_t evaluations_ = 0;  // Evaluations in the frames so far.
  Version version_ = 0;          // Last version whose loss is in a frame.
};

}  // namespace paceline::experiments
