#pragma once

#include <cstdint>
#include <map>

#include "paceline/base/result.h"
#include "paceline/core/outbox.h"
#include "paceline/core/run_stats.h"
#include "paceline/parameter_server/coordinator/membership/roster.h"

namespace paceline::parameter_server {

// Each script but the main one audits its loss by itself (ADR 42). This class counts these audits,
// and tells all scripts whether the loss is a mean or a sum.
//
// Invariant: a script hears the result before it gets a part of a batch that it shares with an
// auditor. That holds because an auditor reports before it is ready.
class AuditRelay {
 public:
  // All references outlive the object.
  AuditRelay(core::Outbox& out, Roster& roster, core::PushStats& stats)
      : out_(out), roster_(roster), stats_(stats) {}

  // Fails if the workers must not divide the script's batches.
  Status take(WorkerId worker, const protocol::Audited& audited);
  void greet(WorkerId worker);  // The worker has become ready.

 private:
  core::Outbox& out_;
  Roster& roster_;
  core::PushStats& stats_;
  std::map<WorkerId, std::uint64_t> passed_;  // Each worker's last Audited::passed.
};

}  // namespace paceline::parameter_server
