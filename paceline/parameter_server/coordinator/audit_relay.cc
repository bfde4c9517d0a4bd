#include "paceline/parameter_server/coordinator/audit_relay.h"

#include <algorithm>

namespace paceline::parameter_server {

Status AuditRelay::take(WorkerId worker, const protocol::Audited& audited) {
  if (!audited.refusal.empty()) {
    ++stats_.audits.failed;
    return invalid(audited.refusal);
  }
  roster_.set_absence(worker, audited.absence);
  passed_[worker] = audited.passed;
  std::uint64_t passed = 0;
  for (const auto& [id, count] : passed_) passed += count;
  stats_.audits.passed = std::max(stats_.audits.passed, passed);
  stats_.audits.tolerance = std::max(stats_.audits.tolerance, audited.tolerance);
  if (audited.result <= stats_.audit_result) return {};
  stats_.audit_result = audited.result;
  for (const WorkerId member : roster_.members()) greet(member);
  return {};
}

void AuditRelay::greet(WorkerId worker) {
  if (stats_.audit_result == protocol::AuditResult::None) return;
  out_.send(worker_node(worker), protocol::Audited{stats_.audit_result});
}

}  // namespace paceline::parameter_server
