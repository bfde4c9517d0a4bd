#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <span>
#include <vector>

#include "paceline/algo/sync/shares.h"
#include "paceline/lockstep/replica.h"

namespace paceline::core::lockstep {

// Keeps the costs of the next micro-batches, as a script has reported them. Texts differ in length,
// so equal workers with equally many samples wait for each other in each step. A cost of 1 is that
// of an average micro-batch, and also stands for an unknown one.
class SampleCosts {
 public:
  SampleCosts(std::uint64_t units, std::uint64_t grain) : units_(units), grain_(grain) {}

  void take(const protocol::Costs& costs, std::uint64_t run_step);  // It forgets earlier steps.
  double mean(protocol::Range positions) const;                     // They lie in one step.
  bool is_empty() const { return steps_.empty(); }

  // Gives out the step's micro-batches: the longest first, to the worker that would finish it first
  // (Graham 1969). Each worker gets at least one, because a dummy pass would take as long.
  // Swaps then shorten the part of the worker that ends last.
  // Returns each worker's positions, or null if consecutive parts of these sizes end sooner.
  std::optional<std::vector<Ranges>> divide(std::uint64_t step,
                                            std::span<const sync::StepTime> workers,
                                            std::span<const std::uint64_t> shares) const;
  // Returns the mean seconds of the next steps, if each one is divided like that. Returns null if
  // the costs are unknown, or if the workers outnumber the micro-batches.
  std::optional<double> step_seconds(std::span<const sync::StepTime> workers,
                                     std::span<const std::uint64_t> shares) const;

 private:
  struct Division {
    std::vector<Ranges> parts;  // [workers]
    double seconds = 0;         // Time until the last worker ends.
  };

  bool can_divide(std::uint64_t step, std::size_t workers) const;
  Division by_cost(std::uint64_t step, std::span<const sync::StepTime> workers) const;
  double seconds_by_count(std::uint64_t step, std::span<const sync::StepTime> workers,
                          std::span<const std::uint64_t> shares) const;

  std::uint64_t units_;
  std::uint64_t grain_;
  std::map<std::uint64_t, std::vector<float>> steps_;
};

}  // namespace paceline::core::lockstep
