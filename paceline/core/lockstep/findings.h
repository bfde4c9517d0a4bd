#pragma once

#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "paceline/core/outbox.h"
#include "paceline/core/run_stats.h"

namespace paceline::core::lockstep {

// Returns true for random draws and batch norm, which differ in all data-parallel training.
bool is_statistical(const Difference& difference);

inline constexpr std::size_t kMaxFindings = 64;

// Keeps what the workers have found out about their script, and says whether the run is exact.
class Findings {
 public:
  using Seen = std::set<std::pair<protocol::Finding::Effect, std::string>>;

  Findings(Outbox& out, SplitStats& stats) : out_(out), stats_(stats) {}

  void take(const protocol::Finding& finding);
  // Call it when the run would go on without a late worker. The first refusal says why.
  bool allow_taking_over();
  bool must_wait() const { return waits_.has_value(); }
  // The run has this replica now, and has trained it in this mode.
  void judge(const protocol::Position& position, protocol::Mode mode);
  void add(Difference difference);
  const Seen& seen() const { return seen_; }
  void inherit(Seen seen);  // An earlier phase has shown these texts.

 private:
  Outbox& out_;
  SplitStats& stats_;
  Seen seen_;
  std::optional<std::string> waits_;  // Why the run waits. Empty once the user knows.
};

}  // namespace paceline::core::lockstep
