#pragma once

#include <cstdint>
#include <string>

#include "paceline/sim/lockstep/model.h"

namespace paceline::sim::lockstep {

// A run shows its progress to its checker. Only tests have one (tests/sim/lockstep/promises.h). A
// method that returns text returns the broken promise, or nothing.
class Checker {
 public:
  virtual ~Checker() = default;

  virtual std::string see(const protocol::Assign& assign) = 0;
  virtual std::string see_step(const protocol::Position& position) = 0;
  virtual std::string see_epoch(std::uint64_t epoch, const Model& model) = 0;
  // Fills in the checkpoint's position. `id` stands for the id that a checkpoint does not keep.
  virtual std::string see_save(const core::Save& save, std::uint64_t id,
                               protocol::Position& position) = 0;
  // The run waits for twenty steps, and the last one may have included a long pause. So only one
  // script hangs.
  virtual bool may_hang() = 0;
  virtual bool has_hung() const = 0;
  virtual void allow_failure() = 0;
  // The main script has ended, and faults have killed all scripts that had the last model.
  virtual void see_result_killed(std::uint64_t trained) = 0;
  virtual std::uint64_t most_trained() const = 0;
  virtual void see_exception() = 0;
  virtual std::string check_end(const Outcome& outcome) const = 0;
  virtual bool has_faults() const = 0;
  virtual void forget_ids() = 0;  // A resumed or forked run repeats its round numbers.
};

}  // namespace paceline::sim::lockstep
