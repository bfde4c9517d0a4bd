#pragma once

#include <array>
#include <cstdint>
#include <vector>

#include "paceline/report/frame.h"

namespace paceline::report {

// A Timeline turns changes of the workers' occupations into spans and totals. A live run and the
// simulator both feed it. A worker's spans never overlap, and leave no gap after its first one.
class Timeline {
 public:
  using Totals = std::array<double, kOccupations>;  // seconds

  // The worker does this from `at` on. A time before its last change counts as that time.
  void begin(std::uint32_t worker, Occupation occupation, double at);
  void add_barrier(double at);

  // Moves the spans and barriers up to frame.seconds into the frame. If there are too many, it
  // leaves out the oldest. The totals still count them.
  void drain_into(Frame& frame);
  // Returns how long the worker has done each, up to the last drain_into().
  Totals totals(std::uint32_t worker) const;
};

}  // namespace paceline::report
