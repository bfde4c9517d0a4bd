#pragma once

#include <cstdint>
#include <optional>
#include <utility>

#include "paceline/lockstep/coordinator/training.h"

namespace paceline::lockstep {

// Ends a run: it winds the rounds down, and saves the best replica. The model lives in the scripts,
// so a run that just exited would lose it. But a script may hang. So the rounds first run out, then
// end after their present step, and at last are abandoned, each after a deadline.
//
// Invariants: (1) a run ends with Ok only if it has saved all that its scripts have trained; (2)
// the reason does not change once the last checkpoint is being written.
class Shutdown {
 public:
  Shutdown(const RunState& run, core::Stop reason) : run_(run), reason_(std::move(reason)) {}

  const core::Stop& reason() const { return reason_; }
  bool is_saving() const { return is_saving_; }
  bool needs_result() const { return reason_.exit_code == ExitCode::Ok && !is_saving_; }

  void overrule(const core::Stop& reason);  // Another reason replaces only an Ok.
  void restart_clock() { since_ = run_.out.now(); }
  // These return how the run ends, or null while it must go on.
  std::optional<core::Stop> advance(Training& training);
  std::optional<core::Stop> advance_without_script() const;

 private:
  bool fetch_last(Training& training);
  bool awaits_main_worker(const Training& training) const;
  bool has_missed_the_end() const;
  bool lacks_the_result(Training& training) const;

  const RunState& run_;
  core::Stop reason_;
  Time since_ = run_.out.now();
  std::uint64_t batches_ = run_.progress.batches();  // The model of a complete run must have them.
  bool is_saving_ = false;
};

}  // namespace paceline::lockstep
