#pragma once

#include <cstdint>
#include <optional>
#include <string>

#include "paceline/report/history/history.h"
#include "paceline/report/observer/lanes.h"

namespace paceline::lab {

// A report has the lanes of so many workers at most, which bounds its size.
inline constexpr std::uint32_t kRecordedWorkers = 128;

// A SimObserver makes the frames of a simulated run on virtual time, and folds them into a History.
// It makes about a thousand frames, however long the run is.
class SimObserver {
 public:
  struct Options {
    std::string policy;
    std::uint64_t batch_size = 1;   // A step counts so many samples, whatever an update has.
    std::optional<double> seconds;  // The run is cut then.
    bool is_trained = false;        // It has samples and a loss.
    // The history keeps the first spans and not the last, so that the lanes of several runs show
    // the same seconds.
    bool is_compared = false;
  };
  explicit SimObserver(Options options) : options_(std::move(options)) {}

  // Call this after each step of the coordinator.
  void see(Time now, const core::Input& input, const core::Outputs& outputs,
           const core::RunStats& stats);
  // Returns History::to_json(). The run has ended at `now`.
  report::Json finish(Time now, const core::RunStats& stats);

 private:
  std::uint64_t step_at(std::uint64_t samples) const { return samples / options_.batch_size; }
  double progress(double seconds, const core::RunStats& stats) const;
  void add_frame(double seconds, const core::RunStats& stats);
  report::Json status(double seconds, const core::RunStats& stats) const;

  Options options_;
  report::Lanes lanes_;
  report::History history_;
  Time next_{};                  // The next frame is due then.
  std::size_t inputs_ = 0;       // So many have come since the last frame.
  std::optional<double> ended_;  // The training took so many seconds.
  double seconds_ = 0;           // The last frame described this moment.
  std::size_t spans_ = 0;        // So many have begun.
  std::size_t failures_ = 0;     // The frames so far had so many failures,
  std::size_t evaluations_ = 0;  // and so many evaluations,
  Version version_ = 0;          // and the loss of this version.
};

}  // namespace paceline::lab
