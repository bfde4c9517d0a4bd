#pragma once

#include <cstdint>
#include <optional>
#include <vector>

#include "paceline/core/io.h"

namespace paceline::core::ps {

// Walks one incarnation of a worker through its rounds, and says what to compute next. A round is
// what a worker does between the parameters of one step and its push. A plain step is a round of
// length one. With local steps a round is longer, and may begin before its parameters have arrived.
//
// Invariants:
//   (1) rounds begin in order, each with one batch at least, and one is open at most;
//   (2) samples are used in order, and a push accounts for all since the last push;
//   (3) a round pushes only after it has taken in its parameters;
//   (4) without local steps every round is one step that waits for its parameters.
// Leases and flushes may be lost, repeated or late.
class RoundRunner {
 public:
  RoundRunner(Incarnation incarnation, bool has_local_steps)
      : incarnation_(incarnation), has_local_steps_(has_local_steps) {}

  void take(const protocol::Lease& lease);
  void flush(Step step) { flushed_before_ = std::max(flushed_before_, step + 1); }

  struct Task {
    Compute compute;  // The caller adds the maker and the parameters.
    bool takes_parameters = false;
  };
  // Null: the parameters, the round or its samples are missing. has_parameters: every shard of
  // awaited_step() is there. is_leaving: the open round ends now, and no other one begins.
  std::optional<Task> next(bool has_parameters, bool is_leaving);

  // The last task is done. has_failed: its batch gave no result, so the round ends early.
  struct Position {
    std::uint64_t steps = 0;  // of the round
    std::uint64_t used = 0;   // samples of the incarnation
  };
  Position finish_task(bool has_failed);
  // Closes the round. Returns the samples that it has used.
  std::uint64_t push();
  // The trainer has ended, and will never train the batch of the last task.
  void decline(std::uint64_t samples);

  enum class Cancelled : std::uint8_t { Nothing, NextRound, LastRound };
  Cancelled cancel(Step step);

  bool is_open() const { return open_.has_value(); }
  bool has_computed() const { return has_computed_; }
  Step next_step() const { return next_step_; }  // This round has not begun.
  // The open round has begun without its parameters.
  bool is_unmerged() const { return open_ && !open_->is_merged; }
  Step awaited_step() const { return next_step_ - (is_unmerged() ? 1 : 0); }
  protocol::Ask ask() const;  // for the next round, or for more samples of the open one

  // The samples that a trainer may read ahead. The round of the result means nothing.
  protocol::Lease samples() const;

  // Forgets the rounds that have not begun, because a new coordinator will lease them anew. False:
  // no round has begun.
  bool keep_begun();
  protocol::InFlight in_flight() const;

 private:
  struct Open {
    std::uint64_t steps = 0;  // This includes the one that is being computed.
    bool is_merged = false;   // It has taken in its parameters.
    bool is_cut_short = false;
  };
  const protocol::Round* find(Step step) const;
  std::optional<Task> begin_round(bool has_parameters);
  std::optional<Task> continue_round(bool has_parameters, bool is_leaving);
  protocol::Range use_batch(const protocol::Round& round);

  Incarnation incarnation_;
  bool has_local_steps_;
  std::vector<protocol::Round> rounds_;  // the open one and later ones
  Step next_step_ = 0;
  Step flushed_before_ = 0;
  std::optional<Open> open_;  // round next_step_ - 1
  bool has_computed_ = false;
  // The last two rounds that have begun. The push of the older one may still be undecided.
  std::vector<protocol::BegunRound> begun_;

  protocol::SampleStream stream_;  // from the first of begun_ on
  bool has_more_ = false;          // as the newest lease said
  // These three are indices of the stream.
  std::uint64_t confirmed_ = 0;  // The coordinator knows that the samples before it are used.
  std::uint64_t computed_ = 0;
  std::uint64_t used_ = 0;      // This includes the batch that is being computed.
  std::uint64_t unpushed_ = 0;  // samples
};

}  // namespace paceline::core::ps
