#pragma once

#include <cstddef>
#include <optional>
#include <string>

#include "paceline/core/machines.h"
#include "paceline/core/options.h"
#include "paceline/core/outbox.h"

namespace paceline::core {

// Keeps a run without workers alive while a machine reboots. Both coordinators use it. It waits for
// Timeouts::rejoin, and a machine that joins meanwhile gets Timeouts::start to start its script.
class RejoinWait {
 public:
  RejoinWait(const Timeouts& timeouts, const Machines& machines)
      : timeouts_(timeouts), machines_(machines) {}

  // Call it while the run has no worker. Returns true if the run waits, and tells the user once.
  bool holds(Outbox& out);
  void reset() { deadline_.reset(); }  // The run has a worker again.
  std::string advice() const;  // A sentence for the end of an error, or nothing without a wait.

 private:
  const Timeouts& timeouts_;
  const Machines& machines_;
  std::optional<Time> deadline_;
  std::size_t workers_ = 0;  // Workers of the present machines at the last call.
};

}  // namespace paceline::core
