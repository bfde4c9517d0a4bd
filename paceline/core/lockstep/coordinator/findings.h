#pragma once

#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "paceline/core/lockstep/planner/choice.h"
#include "paceline/core/lockstep/verdict.h"
#include "paceline/core/outbox.h"
#include "paceline/core/run_stats.h"

namespace paceline::core::lockstep {

// Keeps what the workers have found out about their script, and records the facts for the verdict.
class Findings {
 public:
  using Seen = std::set<std::pair<protocol::Finding::Effect, std::string>>;

  Findings(Outbox& out, SplitStats& stats) : out_(out), stats_(stats) {}

  void take(const protocol::Finding& finding);
  // Call it when the run would go on without a late worker. The first refusal says why.
  bool allow_taking_over();
  bool must_wait() const { return waits_.has_value(); }
  bool forbids_merges() const { return harm_of_merges_.has_value(); }
  void note(Traffic way);  // The run trains a round in this way.
  void note_lost_change();
  bool has_lost_bits() const { return has_merged_ || has_rounded_; }
  void judge(const protocol::Position& position);  // The run has this replica now.
  void add(Difference difference);
  const Seen& seen() const { return seen_; }
  void inherit(Seen seen);  // An earlier phase has shown these texts.

 private:
  Outbox& out_;
  SplitStats& stats_;
  Seen seen_;
  std::optional<std::string> waits_;  // Why the run waits. Empty once the user knows.
  std::optional<protocol::Finding> harm_of_merges_;
  bool has_merged_ = false;
  bool has_rounded_ = false;
};

}  // namespace paceline::core::lockstep
