#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "paceline/algo/sync/policy_base.h"

namespace paceline::sync {

// Implements elastic_bsp for local steps. In a round, every worker makes local steps until it is
// flushed. Then it finishes its current step and pushes its change of the parameters. The mean of
// the changes is one update, and the next round starts from it.
//
// A slow worker must not begin a step that the round will not wait for. So when the round has
// nearly as many steps as planned, zipline() chooses a moment at which the slow workers finish a
// step. The policy flushes each slow worker one step before that moment. It flushes the fast
// workers when the slow ones have finished their steps. A wrong prediction therefore costs one fast
// step of waiting. Workers of equal speed all count as slow, and make the same number of steps.
//
// Source: DiLoCo (Douillard et al., arXiv 2311.08105) for rounds; ZipLine (zipline.h) for the
// moment.
//
// Invariants:
//   (1) a released worker makes steps until it is flushed. A worker that pushes without a flush has
//       nothing left to compute. The policy then flushes all workers as soon as the slow ones have
//       finished their steps;
//   (2) the policy plans `steps` steps per round for each worker in the run. After kLongest times
//       as many steps, it flushes every worker;
//   (3) the round ends when every flushed worker has pushed, has left or is late. A worker is late
//       after kPatience times its usual step and transfer. All waiting pushes become one update,
//       and their workers go on;
//   (4) the push of a late worker is applied alone when it comes, and its worker goes on at once.
// Cost: O(log n) per step, O(n log n) per plan or barrier.
class ElasticRounds final : public PolicyBase {
 public:
  static constexpr std::uint64_t kLongest = 4;
  static constexpr int kPatience = 3;

  // `spec` is the user's spelling of elastic_bsp. `steps` (>= 1) is the mean per worker and round.
  ElasticRounds(std::string spec, std::uint64_t steps) : spec_(std::move(spec)), steps_(steps) {}
  std::string spec() const override { return spec_; }
  bool flushes() const override { return true; }
  std::optional<Time> wakes_at() const override { return wakes_at_; }

 private:
  enum class State : std::uint8_t { Runs, Flushing, Waits, Late };
  struct Worker {
    State state = State::Runs;
    Time began{};                // start of its current step
    Duration step{};             // predicted; 0: none has ended yet
    std::uint64_t measured = 0;  // steps
    std::uint64_t steps = 0;     // since its release
    std::uint64_t left = 0;  // steps that it still makes in this round; 0: until all are flushed
    Duration transfer{};     // from the end of its last step until its push arrived
  };

  Decision joined(WorkerId id, Time now) override;
  Decision pushed(const PushId& push, Time now) override;
  Decision left(WorkerId id, Time now) override;
  Decision stepped(const Stepped& event, Time now) override;
  Decision waited(Time now) override;
  Decision planned(std::uint64_t local_steps) override;

  void plan_if_due(Decision& decision, Time now);
  void plan(Decision& decision, Time target, Duration longest, Time now);
  void enter(Worker& worker, State state);
  std::size_t in(State state) const { return in_[static_cast<std::size_t>(state)]; }
  void flush(WorkerId id, Worker& worker, Decision& decision);
  void flush_all(Decision& decision, Time now);
  void settle(Decision& decision, Time now);
  // Returns whether the round must wait for this worker.
  static bool is_awaited(const Worker& worker) {
    return worker.state == State::Flushing || worker.left > 0;
  }
  Time late_at(const Worker& worker) const;
  void wait_for_the_flushed();

  std::string spec_;
  std::uint64_t steps_;
  std::uint64_t made_ = 0;  // steps of all workers in this round
  bool is_planned_ = false;
  bool all_flushed_ = false;
  std::size_t slow_ = 0;             // workers that the others wait for before they are flushed
  std::array<std::size_t, 4> in_{};  // workers in each state
  Time plan_from_{};                 // No plan is due before this time.
  std::optional<Time> wakes_at_;
  std::map<WorkerId, Worker> workers_;
  std::vector<PushId> buffer_;
};

}  // namespace paceline::sync
