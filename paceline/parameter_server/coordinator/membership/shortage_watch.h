#pragma once

#include <cstdint>
#include <optional>

#include "paceline/core/rejoin_wait.h"
#include "paceline/parameter_server/coordinator/guard/gradient_norms.h"
#include "paceline/parameter_server/coordinator/membership/quarantine.h"
#include "paceline/parameter_server/coordinator/shared_parts.h"

namespace paceline::parameter_server {

// Says when training must end, with the model as it is, because no worker gives gradients any more.
class ShortageWatch {
 public:
  // All references outlive the watch.
  ShortageWatch(SharedParts& run, Quarantine& quarantine, const GradientNorms& norms)
      : run_(run), quarantine_(quarantine), norms_(norms) {}

  // Both return null while training can go on.
  std::optional<core::Stop> take(const PendingPush& push);
  std::optional<core::Stop> tick();

 private:
  SharedParts& run_;
  Quarantine& quarantine_;
  const GradientNorms& norms_;
  core::RejoinWait rejoin_{run_.options.timeouts, run_.roster.machines()};
  std::uint64_t empty_pushes_ = 0;  // Since the last push that had a gradient.
  WorkerId first_empty_;            // Worker of the first one.
  Time last_ready_at_ = run_.out.now();
};

}  // namespace paceline::parameter_server
