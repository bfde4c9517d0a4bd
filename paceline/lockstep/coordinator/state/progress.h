#pragma once

#include <algorithm>
#include <cstdint>
#include <optional>
#include <string>
#include <utility>

#include "paceline/lockstep/coordinator/state/metrics.h"

namespace paceline::lockstep {

// The place of the scripts in their training loop.
struct Loop {
  std::uint64_t epoch = 0;
  std::uint64_t until = 0;  // First step after the epoch.
  auto operator<=>(const Loop&) const = default;
};

// Knows how far the run has come, and may also go back with it. Decisions read this class and not
// the statistics, so that a change to what people see cannot change the training. It reports each
// change to Metrics, and reads the statistics only once, to inherit from an earlier coordinator or
// a checkpoint. Its times are real.
//
// Invariants: (1) training begins once; (2) the first failure of a phase stays.
class Progress {
 public:
  Progress(Metrics& metrics, const core::RunHistory& history);

  bool has_begun() const { return has_begun_; }  // This coordinator has assigned a round.
  std::uint64_t step() const { return step_; }
  std::uint64_t batches() const { return batches_; }
  std::uint64_t new_batches() const { return batches_ - std::min(batches_, first_batch_); }
  std::uint64_t backlog() const { return backlog_; }  // Untrained positions of earlier steps.
  std::uint64_t repeats() const { return repeats_; }  // Aborted steps.
  std::uint64_t last_round() const { return round_; }
  const Loop& loop() const { return loop_; }
  const protocol::PartRule& rule() const { return rule_; }
  protocol::Mode mode() const { return mode_; }  // The mode when all stragglers are back.
  Time started() const { return started_; }
  Time advanced() const { return advanced_; }                            // End of the latest step.
  double seconds() const { return to_seconds(advanced_ - started_); }    // of new_batches()
  const std::optional<core::Stop>& failure() const { return failure_; }  // Why the run must end.
  // Returns the batches that the run loses if it goes on from there.
  std::uint64_t dropped_by(const protocol::Position& position) const;

  void begin(Time now);
  void begin_phase(std::uint64_t step, std::uint64_t global_batch);
  void set_global_batch(std::uint64_t global_batch) { global_batch_ = global_batch; }
  void move_to(const protocol::Position& position, Time now);  // The run may also go back.
  void count_backlog(const protocol::Position& position);
  void count_repeat() { metrics_.set_repeats(++repeats_); }
  std::uint64_t next_round() { return ++round_; }
  void enter(Loop loop) { loop_ = loop; }
  void set_rule(protocol::PartRule rule) { metrics_.set_rule(rule_ = rule); }
  void set_mode(protocol::Mode mode) { metrics_.set_mode(mode_ = mode); }
  void fail(std::string why, core::StopCause cause = core::StopCause::Other) {
    if (!failure_) failure_ = core::failed_stop(std::move(why), cause);
  }

 private:
  Metrics& metrics_;
  std::uint64_t round_;  // Number of the newest round. It is unique among all coordinators.
  bool has_begun_ = false;
  std::uint64_t reached_;  // `batches_`, or until the first move those of an earlier coordinator.
  std::uint64_t global_batch_ = metrics_.stats().lockstep->global_batch;
  std::uint64_t step_ = metrics_.stats().version;
  std::uint64_t batches_ = metrics_.stats().samples.applied;
  std::uint64_t first_batch_ = metrics_.stats().samples.before;
  std::uint64_t backlog_ = metrics_.stats().lockstep->backlog;
  std::uint64_t repeats_ = metrics_.stats().lockstep->repeated_steps;
  protocol::PartRule rule_ = metrics_.stats().lockstep->rule;
  protocol::Mode mode_ = metrics_.stats().lockstep->mode;
  Time started_ = metrics_.stats().started;
  Time advanced_ = metrics_.stats().last_applied;
  std::optional<Time> inherited_at_;
  Loop loop_;
  std::optional<core::Stop> failure_;
};

}  // namespace paceline::lockstep
