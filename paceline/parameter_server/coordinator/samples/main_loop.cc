#include "paceline/parameter_server/coordinator/samples/main_loop.h"

#include <algorithm>

namespace paceline::parameter_server {

std::uint64_t MainLoop::next_batch() const {
  const std::uint64_t positions = roster_.split().positions;
  const std::uint64_t reached = roster_.reached(worker());
  return reached / positions + (reached % positions > 0 ? 1 : 0);
}

bool MainLoop::keeps_count() const {
  return roster_.split().may_count &&
         std::ranges::count(roster_.profile().accepted, "counter") == 0;
}

// Only a second opinion tells a broken machine from bad samples, which matters more than the count.
bool MainLoop::may_repeat(const Batch& samples) const {
  if (!keeps_count()) return true;
  const std::optional<WorkerId> doubted = samples.failed ? samples.failed : quarantine_.suspect();
  return doubted && doubted != worker();
}

bool MainLoop::gives_up(bool has_stranded_samples, Time now) {
  if (!has_stranded_samples) {
    stranded_since_.reset();
    return false;
  }
  if (!stranded_since_) stranded_since_ = now;
  return !may_get_help() || now - *stranded_since_ > options_.timeouts.slot;
}

// Another worker may be late, or may be restarting.
bool MainLoop::may_get_help() const {
  return std::ranges::any_of(roster_.machines().present_workers(), [&](WorkerId other) {
    return other != worker() && !roster_.has_ended(other);
  });
}

}  // namespace paceline::parameter_server
