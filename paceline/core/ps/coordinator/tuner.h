#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "paceline/base/tensor.h"
#include "paceline/base/time.h"

// What `sync.local_steps = "auto"` aims at, and how it follows the network while the run trains.
namespace paceline::core::ps {

inline constexpr double kMaxWaitShare = 0.03;  // of a worker's time, for the network
// Fewer merges in a run cost accuracy (docs/explanation/local-steps.md).
inline constexpr std::uint64_t kMinMerges = 150;

struct RunLength {
  std::uint64_t budget = 0;     // samples; 0: the run has no budget
  std::uint64_t epoch = 0;      // samples
  std::uint64_t superstep = 0;  // samples of one step of every worker
  std::uint64_t applied = 0;    // samples so far
  std::uint64_t merges = 0;     // so far
};
// The largest number of local steps that leaves enough merges in the run, or in an epoch if the run
// has no budget. If earlier rounds were longer than planned, the remaining ones become shorter.
std::uint64_t max_local_steps(const RunLength& run);

// A sentence for a user whose network limits the run.
std::string_view advice_for_slow_network(Compression compression);

// Looks for the smallest number of local steps with which the workers hardly wait for the network.
// It forgets what it has tried after a minute, because the network may have changed.
//
// Invariant: it proposes 2 local steps at least.
class LocalStepTuner {
 public:
  struct Proposal {
    std::uint64_t local_steps = 0;
    double wait_share = 0;        // since the last proposal
    std::uint64_t limit = 0;      // of the local steps
    bool is_limited = false;      // More steps would help, but the limit forbids them.
    bool is_first_limit = false;  // No earlier proposal was limited.
  };

  explicit LocalStepTuner(Time now) : window_{.since = now} {}

  // A worker reports a step, and how long it waited before the step.
  void observe(Duration worked, Duration waited);
  void count_merge() { ++window_.merges; }
  // Null: the tuner has not seen enough since its last proposal. limit: from max_local_steps().
  std::optional<Proposal> propose(Time now, std::uint64_t local_steps, std::uint64_t limit);

 private:
  struct Window {
    Time since{};
    std::uint64_t merges = 0;
    Duration worked{};
    Duration waited{};
  };
  // The last time that the tuner raised the number of local steps.
  struct Attempt {
    Time at{};
    std::uint64_t too_few = 0;  // With so many local steps, the workers waited for the network.
    double wait_share = 0;      // They waited for this share of their time.
    bool is_new = false;        // No window with more steps has ended yet.
    bool is_in_vain = false;    // More steps did not help.
  };
  Window window_;
  Attempt attempt_;
  bool was_limited_ = false;
};

}  // namespace paceline::core::ps
