#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "paceline/core/outbox.h"

namespace paceline::lockstep {

// Refuses a merge that moves a weight much further than any worker has changed one. It compares
// single weights, because a few wrong ones can ruin a model and hardly raise a norm.
//
// A correct merge is never refused. The run measures two forwarded messages by the sum of their
// largest values, and an Averager limits a sum to 4 times its largest term.
class MergeGuard {
 public:
  static constexpr std::string_view kRefusal = "the run refuses a merge";
  enum class Decision : std::uint8_t { Commit, Repeat, Stop };

  explicit MergeGuard(core::Outbox& out) : out_(out) {}

  // Judges one attempt of a round by the largest magnitudes in its changes and in its mean.
  Decision judge(const protocol::Assign& round, float largest_change, float largest_mean);
  const std::optional<std::string>& failure() const { return failure_; }  // Set after a Stop.

 private:
  core::Outbox& out_;
  float recent_change_ = 0;  // Largest change of the committed merges. Each merge halves it.
  std::uint64_t repeated_round_ = 0;
  std::uint64_t refusals_ = 0;
  std::optional<std::string> failure_;
};

}  // namespace paceline::lockstep
