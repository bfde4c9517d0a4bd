#pragma once

#include <map>
#include <optional>

#include "paceline/core/hang_detector.h"
#include "paceline/parameter_server/coordinator/audit_relay.h"
#include "paceline/parameter_server/coordinator/stages.h"

namespace paceline::parameter_server {

// Decides which workers are in the run, and tells the present stage who comes and goes.
class WorkerMembership {
 public:
  // Both references outlive the object.
  WorkerMembership(SharedParts& run, Stages& stages) : run_(run), stages_(stages) {}

  // Messages from a worker whose machine is present.
  void take(WorkerId worker, const protocol::Join& join);
  void take(WorkerId worker, const protocol::Ready& ready);
  void take(WorkerId worker, const protocol::Ask& ask);
  void take(WorkerId worker, const protocol::StepFacts& facts);
  void take(WorkerId worker, const protocol::Audited& audited);
  void take(WorkerId worker, const protocol::Pong& pong);
  void take(WorkerId worker, const protocol::Goodbye& goodbye);
  void admit_deferred();

  void disconnected(WorkerId worker, const core::PeerDown& down);
  void died(WorkerId worker, const core::ProcessDied& died);
  void on(const core::MachinesChanged& changed);
  void remove(WorkerId worker, std::optional<core::Failure> failure);  // Null: it leaves in order.
  void remove_silent();
  void follow_quarantine();  // Call it after each input.
  void end_if_no_worker_is_left();

 private:
  Training* training() { return stages_.training(); }
  bool is_leaving(WorkerId worker) { return training() && training()->is_leaving(worker); }
  bool is_current(WorkerId worker, Incarnation incarnation);
  void expel(WorkerId worker);

  SharedParts& run_;
  Stages& stages_;
  core::HangDetector hangs_{run_.options.timeouts.hang, run_.out, run_.stats};
  AuditRelay audits_{run_.out, run_.roster, run_.stats.pushes};
  std::map<WorkerId, Incarnation> held_back_;  // Workers that are ready, but in quarantine.
  std::optional<core::Failure> last_death_;
};

}  // namespace paceline::parameter_server
